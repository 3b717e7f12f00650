/**
 * Wait queues for locks and elections. Each client has a key under "<name>/", attached to its lease. The key with the
 * lowest create revision holds the lock or the leadership.
 *
 * Example: keys were created at revisions 5, 8 and 9. Key 5 holds the lock, 8 watches 5, and 9 watches 8. Deleting key
 * 5 wakes only the client of key 8.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import { singleKeyRange, type KeyRange } from "../../../engine/kv/key-range.ts";
import {
  NO_LEASE,
  type LeaseId,
  type KeyVersionWithValue,
  type Revision,
} from "../../../engine/kv/key-version.ts";
import { retryAfterRepair } from "../../../engine/kv/damaged-values.ts";
import { WorkBudget, type Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader } from "../../../engine/kv/store/store-reader.ts";
import type { WatchSubscriber } from "../../../engine/watch/watch-hub.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { FORWARDED_RETRY_IDS_HEADER } from "../../../routing/call-ids.ts";
import type { StoreCaller } from "../store-access.ts";
import { fieldDecoder } from "../../../net/wire/etcd-codec.ts";
import { revisionInResponseHeader } from "../header.ts";
import { rejectOnLeaderLoss } from "../leader-requirement.ts";
import { grantLease } from "../lease/lease-grant.ts";
import { runStepsOnQueue } from "../long-range.ts";
import type { EtcdContext } from "../context.ts";
import { CallRecord } from "../../../net/grpc/server/call-record.ts";
import type { MethodDeclaration } from "../../../net/declaration.ts";
import { type ServedMethod, serveStream } from "../../calls/pipeline.ts";
import { lockOrElectionKeyForLease, keyRangeOfLockOrElection } from "../../../net/requests/etcd-requests.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import { RETRY_IDS_HEADER } from "../../../net/wire/client-call.ts";
import {
  buildEnqueueTxn,
  claimKey,
  commitLockQueueTransaction,
  hasTxnSucceeded,
  removeKeyOfFailedCall,
} from "./queue-writes.ts";

/** The TTL of the lease that is granted when the client supplies none. */
export const DEFAULT_LOCK_TTL_SECONDS = 60;
/**
 * A frontend sends this metadata to promise that it will retry the call if the connection is lost. The member then
 * keeps the client's place in the queue.
 */
export const FRONTEND_WILL_RETRY_HEADER = "raftkv-calls-again";

/** The caller for operations that the server performs on its own behalf. */
const INTERNAL_CALLER: StoreCaller = {
  connection: null,
  header: () => null,
  remainingMs: null,
  record: new CallRecord(),
};

/**
 * Returns the stream's caller without its deadline. With a deadline, a write could time out and still commit, which
 * would leave a key that blocks the queue.
 */
function callerForLockQueueWrites({ call }: ServerStream): StoreCaller {
  const { connection, record } = call;
  // Hide the call's retry ids. One Lock or Campaign call makes several writes, and with the same ids the later writes
  // would be dropped as retries.
  const header = (name: string): string | null =>
    name === FORWARDED_RETRY_IDS_HEADER || name === RETRY_IDS_HEADER ? null : call.header(name);
  return { connection, header, record, remainingMs: null };
}

export interface LockQueueEntry {
  readonly key: ByteString;
  readonly createRevision: Revision;
  readonly lease: LeaseId;
  /** The store's revision right after the call joined the queue. */
  readonly enqueuedAtRevision: Revision;
}

/** Serves a unary call that may block indefinitely. It runs as a stream, because only streams are notified of cancellation. */
export function serveCancellableUnaryCall<Request>(
  context: EtcdContext,
  rpc: MethodDeclaration<Request>,
  serve: (request: Request, stream: ServerStream) => Promise<Buffer>,
): ServedMethod {
  return serveStream(context, rpc, async (request, stream) => {
    const response = await Promise.race([serve(request, stream), rejectOnLeaderLoss(context, stream.call)]);
    await stream.send(frameMessage(response));
  });
}

/**
 * Adds the client's key to the queue, and resolves when that key is first. Resolves to null if the key disappears, for
 * example because its lease has ended. If the call is cancelled, the key is removed as queue-writes.ts
 * describes. Rejects with GrpcError.
 */
export async function joinLockQueueAndWaitUntilFirst(
  context: EtcdContext,
  stream: ServerStream,
  name: ByteString,
  givenLease: LeaseId,
  value: ByteString,
): Promise<LockQueueEntry | null> {
  const { machine, access, authorizer } = context;
  const caller = callerForLockQueueWrites(stream);
  const forCaller: StoreCaller = { ...INTERNAL_CALLER, author: authorizer.authorOf(caller) };
  const lease = givenLease === NO_LEASE ? await grantDefaultLockLease(context, caller) : givenLease;
  const key = lockOrElectionKeyForLease(name, lease);
  const enqueued = await commitLockQueueTransaction(context, caller, buildEnqueueTxn(key, value, lease));
  const enteredRevision = revisionInResponseHeader(enqueued);
  let hasClaimedKey = false;
  let hasWaited = false;
  let createRevision: Revision | undefined;
  for (;;) {
    // Catch up first: a lagging member may not have applied the expiry of the client's lease.
    await access.prepareLinearizableRead(INTERNAL_CALLER, NO_PERMISSIONS_REQUIRED);
    const present = machine.store.get(key)?.createRevision;
    createRevision ??= present;
    if (createRevision === undefined || present !== createRevision) {
      // A prompt retry can find the key of the failed call before it, just before that call removes the key.
      const shouldJoinAgain = !hasTxnSucceeded(enqueued) && !hasWaited && !stream.signal.aborted;
      return shouldJoinAgain ? joinLockQueueAndWaitUntilFirst(context, stream, name, lease, value) : null;
    }
    const isCreatedByThisCall = hasTxnSucceeded(enqueued) && createRevision === enteredRevision;
    const queuedKey = { name, key, createRevision, isCreatedByThisCall };
    if (stream.signal.aborted) {
      if (!frontendWillRetry(stream)) await removeKeyOfFailedCall(context, forCaller, queuedKey);
      throw new GrpcError(STATUS.cancelled, "context canceled");
    }
    const before = await runStepsOnQueue(
      context.queue,
      null,
      findPreviousKeyInLockQueue(machine.store, keyRangeOfLockOrElection(name), createRevision),
    );
    // The queue may have changed while it was read.
    if (stream.signal.aborted || machine.store.get(key)?.createRevision !== createRevision) continue;
    if (before !== null && machine.store.get(before.key)?.createRevision !== before.createRevision) continue;
    if (before !== null) {
      await waitForKeyChange(context, stream, [key, before.key]);
      hasWaited = true;
      continue;
    }
    try {
      authorizer.check(caller, () => [{ access: "write", range: singleKeyRange(key) }]);
    } catch (error) {
      await removeKeyOfFailedCall(context, forCaller, queuedKey);
      throw error;
    }
    if (isCreatedByThisCall || hasClaimedKey)
      return { key, createRevision, lease, enqueuedAtRevision: enteredRevision };
    await claimKey(context, forCaller, createRevision);
    hasClaimedKey = true;
  }
}

/**
 * Returns whether the call ended only because a frontend lost its connection. The frontend's client is then still
 * waiting for the lock.
 */
function frontendWillRetry({ call }: ServerStream): boolean {
  return call.isConnectionLost && call.header(FRONTEND_WILL_RETRY_HEADER) !== null;
}

/** Returns the key in the range with the highest create revision below `before`, or null if there is none. */
function findPreviousKeyInLockQueue(
  store: StoreReader,
  range: KeyRange,
  before: Revision,
): Steps<Pick<LockQueueEntry, "key" | "createRevision"> | null> {
  const rank = (createRevision: Revision): number => (createRevision < before ? -createRevision : Infinity);
  return findKeyWithLowestScore(store, range, store.revision, rank, ({ key, createRevision }) => ({
    key,
    createRevision,
  }));
}

/**
 * Finds the key in the range with the lowest `rankOf`, and returns `read(version)` for it. Skips keys ranked Infinity,
 * and returns null if no key remains.
 *
 * The generator pins `revision` only at its first `next()`. Start it before a compaction can discard that revision.
 */
export function* findKeyWithLowestScore<R>(
  store: StoreReader,
  range: KeyRange,
  revision: Revision,
  rankOf: (createRevision: Revision) => number,
  read: (version: KeyVersionWithValue) => R,
): Steps<R | null> {
  const unpin = store.pin(revision);
  try {
    let [first, lowest] = [0, Infinity];
    yield* store.visitKeysAt(range, revision, false, new WorkBudget(store.maxKeysPerStep), (id) => {
      const rank = rankOf(store.numericField(id, "createRevision"));
      if (rank < lowest) [first, lowest] = [id, rank];
      return true;
    });
    return lowest === Infinity ? null : yield* retryAfterRepair(() => read(store.versionWithValue(first)));
  } finally {
    unpin();
  }
}

/** Resolves when one of the keys changes, or the client gives up. */
function waitForKeyChange(
  { watchHub }: EtcdContext,
  { signal }: ServerStream,
  keys: readonly ByteString[],
): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      for (const watch of watches) watchHub.remove(watch);
      signal.removeEventListener("abort", end);
      resolve();
    };
    const watches = keys.map((key): WatchSubscriber => ({
      range: singleKeyRange(key),
      onChanges: end,
      onFellBehind: end,
    }));
    signal.addEventListener("abort", end);
    for (const watch of watches) watchHub.add(watch);
  });
}

async function grantDefaultLockLease(context: EtcdContext, caller: StoreCaller): Promise<LeaseId> {
  return decodeWithinLimits(
    await grantLease(context, caller, DEFAULT_LOCK_TTL_SECONDS),
    fieldDecoder("LeaseGrantResponse", "ID"),
  );
}
