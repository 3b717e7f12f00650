/**
 * Wait queues for locks and elections. Each client has a key under "<name>/", attached to its lease. The key with the
 * lowest create revision holds the lock or the leadership. Other keys under the name do not count (queue-reads.ts).
 *
 * Example: keys were created at revisions 5, 8 and 9. Key 5 holds the lock, 8 watches 5, and 9 watches 8. Deleting key
 * 5 wakes only the client of key 8.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";
import { singleKeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../../engine/kv/key-version.ts";
import type { WatchSubscriber } from "../../../engine/watch/watch-hub.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { FORWARDED_RETRY_IDS_HEADER } from "../../../routing/writes/call-ids.ts";
import type { StoreCaller } from "../../calls/store-access.ts";
import { fieldDecoder } from "../../../net/wire/etcd-codec.ts";
import { ANSWER_LOST_ERROR } from "../../../net/wire/write-errors.ts";
import { checkHasLeaderIfRequired, rejectOnLeaderLoss } from "../leader-requirement.ts";
import { grantLease } from "../lease/lease-grant.ts";
import type { EtcdContext } from "../context.ts";
import { CallRecord } from "../../../net/grpc/server/call-record.ts";
import type { MethodDeclaration } from "../../../net/declaration.ts";
import { type ServedMethod, serveStream } from "../../calls/pipeline.ts";
import { lockOrElectionKeyForLease } from "../../../net/requests/etcd-requests.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import { RETRY_IDS_HEADER } from "../../../net/wire/client-call.ts";
import { findPresentQueueKey } from "./queue-reads.ts";
import { claimKey, type Enqueued, enqueueKey, removeKeyOfFailedCall } from "./queue-writes.ts";
import { KEY_REMOVED_ERROR, waitForSignOfLife, type WaitingCall } from "./rejoining.ts";

/** The TTL of the lease that is granted when the client supplies none. */
export const DEFAULT_LOCK_TTL_SECONDS = 60;
/**
 * A frontend sends this metadata to promise that it will retry the call if the connection is lost. The member then
 * keeps the client's place in the queue.
 */
export const FRONTEND_WILL_RETRY_HEADER = "raftkv-calls-again";

/** With this metadata, a frontend repeats a call that has ended, only so that its key is removed. */
export const LEAVES_QUEUE_HEADER = "raftkv-leaves";

const CANCELLED_ERROR = new GrpcError(STATUS.cancelled, "context canceled");

/** The caller for operations that the server performs on its own behalf. */
const INTERNAL_CALLER: StoreCaller = {
  connection: null,
  header: () => null,
  remainingMs: null,
  record: new CallRecord(),
};

/**
 * Returns the call's caller without its deadline. With a deadline, a write could time out and still commit, which
 * would leave a key that blocks the queue.
 */
function callerForLockQueueWrites({ call }: WaitingCall): StoreCaller {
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
  serve: (request: Request, waiting: WaitingCall) => Promise<Buffer>,
): ServedMethod {
  return serveStream(context, rpc, async (request, stream) => {
    const { call } = stream;
    checkHasLeaderIfRequired(context, call);
    const ended = new AbortController();
    void stream.whenAborted().then(() => ended.abort(CANCELLED_ERROR));
    const leaderLoss = rejectOnLeaderLoss(context, call);
    leaderLoss.catch((error: unknown) => ended.abort(error));
    const receivedAtMs = context.clock.nowMs();
    const waiting = { call, signal: ended.signal, ageMs: () => context.clock.nowMs() - receivedAtMs };
    const served = context.waitingCalls.run(ended, () => serve(request, waiting));
    const response = await Promise.race([served, leaderLoss]);
    await stream.send(frameMessage(response));
  });
}

/**
 * Adds the client's key to the queue, and resolves when that key is first. Resolves to null if the lease ends. If the
 * call fails, the key is removed as queue-writes.ts describes. Rejects with GrpcError.
 */
export async function joinLockQueueAndWaitUntilFirst(
  context: EtcdContext,
  waiting: WaitingCall,
  name: ByteString,
  givenLease: LeaseId,
  value: ByteString,
): Promise<LockQueueEntry | null> {
  const caller = callerForLockQueueWrites(waiting);
  const lease = givenLease === NO_LEASE ? await grantDefaultLockLease(context, caller) : givenLease;
  const key = lockOrElectionKeyForLease(name, lease);
  if (waiting.call.header(LEAVES_QUEUE_HEADER) !== null) return leaveQueue(context, caller, name, key);
  const join = (): Promise<Enqueued> => enqueueKey(context, caller, key, value, lease);
  const hasLeaseEnded = (): boolean => !context.machine.store.leases.has(lease);
  for (let enqueued: Enqueued | null = await join(); enqueued !== null;) {
    reportAcceptanceToFrontend(waiting.call);
    const createRevision = await waitUntilFirst(context, waiting, name, key, enqueued);
    const enqueuedAtRevision = enqueued.revision ?? context.machine.store.revision;
    if (createRevision !== null) return { key, createRevision, lease, enqueuedAtRevision };
    if (hasLeaseEnded()) return null;
    // A PING would reach only the frontend, which must ask its own client.
    if (isFromFrontend(waiting.call)) throw KEY_REMOVED_ERROR;
    await waitForSignOfLife(waiting);
    waiting.signal.throwIfAborted();
    enqueued = await join().catch((error: unknown) => (hasLeaseEnded() ? null : Promise.reject(error)));
  }
  return null;
}

/** Removes the key unless it holds the lock. Writes no value, because a later call with the same lease may have set its own. */
async function leaveQueue(
  context: EtcdContext,
  caller: StoreCaller,
  name: ByteString,
  key: ByteString,
): Promise<never> {
  await context.access.prepareLinearizableRead(caller, () => [
    { access: "write", range: singleKeyRange(key) },
  ]);
  const createRevision = context.machine.store.get(key)?.createRevision;
  const forCaller: StoreCaller = { ...INTERNAL_CALLER, author: context.authorizer.authorOf(caller) };
  if (createRevision !== undefined)
    await removeKeyOfFailedCall(context, forCaller, {
      name,
      key,
      createRevision,
      isCreatedByThisCall: false,
    });
  throw CANCELLED_ERROR;
}

/**
 * Waits until the key that the transaction `enqueued` has created or found is first, and resolves to its create
 * revision. Resolves to null if the key disappears.
 */
async function waitUntilFirst(
  context: EtcdContext,
  waiting: WaitingCall,
  name: ByteString,
  key: ByteString,
  enqueued: Enqueued,
): Promise<Revision | null> {
  const { machine, access, authorizer } = context;
  const { signal } = waiting;
  const caller = callerForLockQueueWrites(waiting);
  const forCaller: StoreCaller = { ...INTERNAL_CALLER, author: authorizer.authorOf(caller) };
  const presentRevision = (): Revision | undefined => leasedCreateRevision(context, key);
  // Catch up before each look at the queue: a lagging member may not have applied the expiry of the client's lease.
  const catchUp = (): Promise<unknown> =>
    access.prepareLinearizableRead(INTERNAL_CALLER, NO_PERMISSIONS_REQUIRED);
  await catchUp();
  const createRevision = presentRevision();
  if (createRevision === undefined) return null;
  // The write was not applied, or was overwritten. Either way, the key is that of another call, and must stay.
  if (enqueued.revision === null && machine.store.get(key)?.value !== enqueued.value) throw ANSWER_LOST_ERROR;
  const isCreatedByThisCall = enqueued.hasCreatedKey && createRevision === enqueued.revision;
  try {
    for (let hasClaimedKey = false; presentRevision() === createRevision; await catchUp()) {
      signal.throwIfAborted();
      const before = await findPresentQueueKey(context, name, (created) =>
        created < createRevision ? -created : Infinity,
      );
      // The queue may have changed while it was read.
      if (signal.aborted || presentRevision() !== createRevision) continue;
      if (before !== null) {
        if (machine.store.get(before.key)?.modRevision === before.modRevision)
          await waitForKeyChange(context, signal, [key, before.key]);
        continue;
      }
      authorizer.check(caller, () => [{ access: "write", range: singleKeyRange(key) }]);
      if (isCreatedByThisCall || hasClaimedKey) return createRevision;
      await claimKey(context, forCaller, createRevision);
      hasClaimedKey = true;
    }
    return null;
  } catch (error) {
    if (error instanceof GrpcError && !frontendWillRetry(waiting, error))
      await removeKeyOfFailedCall(context, forCaller, { name, key, createRevision, isCreatedByThisCall });
    throw error;
  }
}

/**
 * Returns whether a frontend will repeat the failed call, because it has lost its connection or this member cannot
 * serve. The frontend's client is then still waiting for the lock.
 */
function frontendWillRetry({ call }: WaitingCall, error: GrpcError): boolean {
  const isRepeated = call.isConnectionLost || error.status === STATUS.unavailable;
  return isRepeated && isFromFrontend(call);
}

export function isFromFrontend(call: ServerCall): boolean {
  return call.header(FRONTEND_WILL_RETRY_HEADER) !== null;
}

/** Tells a frontend, by the response headers, that a call is authorized. The frontend may then resume it at another member. */
export function reportAcceptanceToFrontend(call: ServerCall): void {
  if (isFromFrontend(call)) call.sendHeaders();
}

/** Returns the key's create revision. Returns undefined if the key is gone, or if a write has removed its lease. */
function leasedCreateRevision({ machine }: EtcdContext, key: ByteString): Revision | undefined {
  const version = machine.store.get(key);
  return version?.lease === NO_LEASE ? undefined : version?.createRevision;
}

/** Resolves when one of the keys changes, or the client gives up. */
function waitForKeyChange(
  { watchHub }: EtcdContext,
  signal: AbortSignal,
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
