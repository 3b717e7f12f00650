/**
 * A transaction compares, and then does one of two lists of operations. It takes effect as a whole, in one revision. These
 * are the transactions of etcd, which proto/etcd/ describes.
 */
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { LeaseId, Revision } from "../key-version.ts";
import type { VersionList } from "../store/version-list.ts";

export interface Transaction {
  readonly kind: "transaction";
  /** If all are true, `success` is done, otherwise `failure`. */
  readonly compare: readonly Comparison[];
  readonly success: readonly Operation[];
  readonly failure: readonly Operation[];
}

export type Operation = PutOperation | DeleteOperation | RangeOperation | Transaction;

export function isTransaction({ kind }: Operation): boolean {
  return kind === "transaction";
}

export interface PutOperation {
  readonly kind: "put";
  readonly key: ByteString;
  /** null: the key keeps its value. A long one stays in the message that has brought it. */
  readonly value: ByteString | ByteRange | null;
  /** null: the key keeps its lease. */
  readonly lease: LeaseId | null;
  /** Whether the result contains the version before. */
  readonly wantsFormer: boolean;
}

export interface DeleteOperation {
  readonly kind: "delete";
  readonly range: KeyRange;
  /** Whether the result contains the deleted versions. */
  readonly wantsFormer: boolean;
}

export interface RangeOperation {
  readonly kind: "range";
  readonly range: KeyRange;
  /** 0: the present one. */
  readonly revision: Revision;
  /** 0: no limit. */
  readonly limit: number;
  readonly order: SortOrder;
  readonly sortBy: VersionField;
  readonly countOnly: boolean;
  /** The server may answer from its own state, which may be out of date. */
  readonly serializable: boolean;
  /** The result has no values. */
  readonly keysOnly: boolean;
  /** 0 stands for no bound. */
  readonly minModRevision: Revision;
  readonly maxModRevision: Revision;
  readonly minCreateRevision: Revision;
  readonly maxCreateRevision: Revision;
}

export type SortOrder = "none" | "ascending" | "descending";
export type VersionField = "key" | "version" | "createRevision" | "modRevision" | "value";

/** Compares a field of every key of the range. A missing key has the numbers 0, and no value: comparing that is false. */
export interface Comparison {
  readonly range: KeyRange;
  readonly field: "version" | "createRevision" | "modRevision" | "value" | "lease";
  readonly relation: "equal" | "greater" | "less" | "notEqual";
  readonly operand: number | bigint | ByteString | ByteRange;
}

/** Which revision the transaction had reached after the operation: the next one as soon as it has changed something. */
interface Reached {
  readonly revision: Revision;
}

export type OperationResult = PutResult | DeleteResult | RangeResult | TransactionResult;

export interface PutResult extends Reached {
  readonly kind: "put";
  /** Empty if there was none, or if it was not asked for. */
  readonly former: VersionList;
}

export interface DeleteResult extends Reached {
  readonly kind: "delete";
  readonly count: number;
  /** Empty if they were not asked for. */
  readonly former: VersionList;
}

export interface RangeResult extends Reached {
  readonly kind: "range";
  readonly versions: VersionList;
  /** Whether the limit has cut off some. */
  readonly more: boolean;
  /** Of all keys of the range, regardless of the limit and of the bounds. */
  readonly count: number;
}

export interface TransactionResult {
  readonly kind: "transaction";
  readonly succeeded: boolean;
  readonly results: readonly OperationResult[];
}

/** Why a transaction was refused. Then it has changed nothing. */
export type TransactionRefusal =
  /** A put names a lease that does not exist. */
  | "leaseNotFound"
  /** A put keeps the value or the lease of a key that does not exist. */
  | "keyNotFound"
  /** A range asks for a revision that was compacted, or is in the future. */
  | "compacted"
  | "futureRevision"
  /** Its ranges have so much content that the servers would run out of memory. */
  | "resultTooLarge";
