import type { ByteString } from "../../base/byte-string.ts";

/** Counts the transactions that changed something. An empty store has revision 1. */
export type Revision = number;

/** Lease ids are bigints, because clients may choose any int64. */
export type LeaseId = bigint;

export const NO_LEASE: LeaseId = 0n;

/** One MVCC version of a key: the result of a put or a deletion. */
export interface KeyVersion {
  readonly key: ByteString;
  /** The value, or null for a deletion. Each access may read from disk, and throws RaftKvError if the value is damaged. */
  readonly value: ByteString | null;
  readonly valueLength: number;
  /** The CRC-32 of the value. */
  readonly valueChecksum: number;
  /** Copies the value into `target` at offset `at`. `isAlone` disables read-ahead, for callers that need only this value. */
  readValue(target: Buffer, at: number, isAlone?: boolean): void;
  /** The revision at which the key was last created. This and `version` are 0 for a deletion. */
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  /** Counts the changes since the key was created. */
  readonly version: number;
  readonly lease: LeaseId;
  /** The id of this version, which is its index in the store's table of all key versions (VersionTable). */
  readonly id: number;
}

/** A version that has a value. */
export interface KeyVersionWithValue extends KeyVersion {
  readonly value: ByteString;
}

export function versionHasValue(version: KeyVersion | null | undefined): version is KeyVersionWithValue {
  return version !== null && version !== undefined && version.version !== 0;
}
