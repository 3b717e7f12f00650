/**
 * The writes that put a key into the queue of a lock or election, and that take it out.
 *
 * All calls with one lease share one key. A call that fails removes the key, so that it blocks nobody. But it must not
 * remove a key that another call has reported as holding the lock:
 *
 * - Any call may delete the key while an older key is in the queue, because nobody holds the lock with it yet.
 * - Only the call that created the key may delete it when it is first. Any other call claims the key before it reports
 *   the lock. That deletion and that claim carry the same retry ids, so only the earlier one takes effect (rule C1).
 *
 * Example: call 1 creates the key, and times out. The client retries, and call 2 finds the key first in the queue. If the
 * claim commits first, the deletion is dropped as a duplicate. Otherwise call 2 sees that the key is gone, and joins again.
 *
 * Rewriting the key would also serve as a claim, but it would add a revision that etcd does not add.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { singleKeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../../engine/kv/key-version.ts";
import { LOCK_CLAIM_SESSION_ID } from "../../../engine/kv/log-rules.ts";
import { decodeTransaction, encodeOperation } from "../../../engine/kv/txn/transaction-codec.ts";
import { unconditionalTxn, type TxnOperation } from "../../../engine/kv/txn/transaction.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import { fieldDecoder } from "../../../net/wire/etcd-codec.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import { ANSWER_LOST_ERROR } from "../../../net/wire/write-errors.ts";
import type { EtcdContext } from "../context.ts";
import { revisionInResponseHeader } from "../header.ts";
import { errorForWriteOutcome, type StoreCaller } from "../../calls/store-access.ts";
import { findPresentQueueKey } from "./queue-reads.ts";

const EMPTY_TXN: TxnOperation = unconditionalTxn([]);

/** A call's key in the queue `name`. */
export interface QueuedKey {
  readonly name: ByteString;
  readonly key: ByteString;
  readonly createRevision: Revision;
  readonly isCreatedByThisCall: boolean;
}

/** What is known of the transaction that has put a key into the queue. */
export interface Enqueued {
  readonly value: ByteString;
  /** The store's revision after it. Null if its answer was lost. */
  readonly revision: Revision | null;
  readonly hasCreatedKey: boolean;
}

/** Creates the client's queue key, or updates its value. Rejects with GrpcError. */
export async function enqueueKey(
  context: EtcdContext,
  caller: StoreCaller,
  key: ByteString,
  value: ByteString,
  lease: LeaseId,
): Promise<Enqueued> {
  try {
    const response = await commitLockQueueTransaction(context, caller, buildEnqueueTxn(key, value, lease));
    return { value, revision: revisionInResponseHeader(response), hasCreatedKey: hasTxnSucceeded(response) };
  } catch (error) {
    // A member that catches up from a snapshot can lose the answer. Failing would leave the key in the queue, and writing
    // again could undo what the client has done at another member since. So the caller reads what has happened.
    if (error === ANSWER_LOST_ERROR) return { value, revision: null, hasCreatedKey: false };
    throw error;
  }
}

/**
 * Returns the transaction that creates the client's queue key, or updates its value. It succeeds if the key is new. A key
 * without a lease has lost its place, so it is deleted, and the caller joins again.
 */
function buildEnqueueTxn(key: ByteString, value: ByteString, lease: LeaseId): TxnOperation {
  const put = { kind: "put", key, value, lease, wantsFormer: false } as const;
  const range = singleKeyRange(key);
  const isNew = { range, field: "createRevision", relation: "equal", operand: 0 } as const;
  const isOther = { range, field: "value", relation: "notEqual", operand: value } as const;
  const change = { kind: "transaction", compare: [isOther], success: [put], failure: [] } as const;
  const hasLease = { range, field: "lease", relation: "notEqual", operand: NO_LEASE } as const;
  const remove = { kind: "delete", range, wantsFormer: false } as const;
  const reuse = { kind: "transaction", compare: [hasLease], success: [change], failure: [remove] } as const;
  return { kind: "transaction", compare: [isNew], success: [put], failure: [reuse] };
}

/** Returns the transaction that deletes the client's queue key, unless the key has been recreated. */
export function buildTxnToLeaveLockQueue(key: ByteString, createRevision: Revision): TxnOperation {
  const range = singleKeyRange(key);
  return {
    kind: "transaction",
    compare: [{ range, field: "createRevision", relation: "equal", operand: createRevision }],
    success: [{ kind: "delete", range, wantsFormer: false }],
    failure: [],
  };
}

/** Deletes the key of a failed call, unless another call may have reported that the key holds the lock. */
export async function removeKeyOfFailedCall(
  context: EtcdContext,
  caller: StoreCaller,
  { name, key, createRevision, isCreatedByThisCall }: QueuedKey,
): Promise<void> {
  const leave = buildTxnToLeaveLockQueue(key, createRevision);
  // The transaction cannot tell queue keys from other keys. So it compares one older queue key, the one that changes least.
  for (let after = 0; ;) {
    const older = await findPresentQueueKey(context, name, (created) =>
      created > after && created < createRevision ? created : Infinity,
    );
    if (older === null) break;
    const range = singleKeyRange(older.key);
    const compare = [
      { range, field: "createRevision", relation: "equal", operand: older.createRevision },
      { range, field: "lease", relation: "notEqual", operand: NO_LEASE },
    ] as const;
    const leaveBehindOlder = { ...EMPTY_TXN, compare, success: [leave] };
    if (hasTxnSucceeded(await commitLockQueueTransaction(context, caller, leaveBehindOlder))) return;
    after = older.createRevision;
  }
  if (isCreatedByThisCall) await commitOncePerKey(context, caller, createRevision, leave);
}

/** Keeps the call that created the key from deleting it later. It may have done so already, so read the key again. */
export function claimKey(context: EtcdContext, caller: StoreCaller, createRevision: Revision): Promise<void> {
  return commitOncePerKey(context, caller, createRevision, EMPTY_TXN);
}

/** Commits a transaction that takes effect only if it is the first for the key with this create revision. */
async function commitOncePerKey(
  { access }: EtcdContext,
  caller: StoreCaller,
  createRevision: Revision,
  transaction: TxnOperation,
): Promise<void> {
  const routed = { routerId: LOCK_CLAIM_SESSION_ID, routerCall: createRevision, pending: 1 };
  const command = { kind: "operation", operation: validated(transaction), request: null, routed } as const;
  const outcome = await access.routeWrite(caller, command, false);
  // The usual error for "timedOut" says that the call had no effect, but this call has already joined the queue.
  if (outcome.kind === "timedOut") throw etcdError("request timed out");
  if (outcome.kind !== "done") throw errorForWriteOutcome(outcome);
}

/** Commits a transaction on a lock's or election's queue, and resolves to the encoded TxnResponse. */
export async function commitLockQueueTransaction(
  { access }: EtcdContext,
  caller: StoreCaller,
  transaction: TxnOperation,
): Promise<Buffer> {
  return access.write(caller, { kind: "operation", operation: validated(transaction) });
}

export function hasTxnSucceeded(response: Buffer): boolean {
  return decodeWithinLimits(response, fieldDecoder("TxnResponse", "succeeded"));
}

/**
 * Encodes and decodes a transaction to validate it. An invalid one, such as one with an empty key, would become a log
 * entry that cannot be decoded, and that would stop every member.
 */
function validated(transaction: TxnOperation): TxnOperation {
  // Skip the tag and length of the enclosing RequestOp, to get the TxnRequest.
  const cursor = new MessageCursor(encodeOperation(transaction));
  cursor.nextTag();
  return decodeWithinLimits(cursor.readBytes(), (fields) => decodeTransaction(fields));
}
