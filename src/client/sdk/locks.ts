/**
 * Locks and elections, with the same keys as etcd's Go client. Each contender creates the key <name>/<lease id>,
 * attached to its lease. The keys form a queue, oldest first. The first contender holds the lock. Every other contender
 * waits until its predecessor's key is deleted. Other keys under the name do not count (lock-queue.ts).
 *
 * Example: A, B and C create their keys at revisions 10, 12 and 15. A holds the lock with fencing token 10, B watches
 * A's key, and C watches B's. If B gives up, C reads the queue again and watches A's key.
 */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import { parseBytesArgument, parseKeyArgument, rejectUnknownOptions, type Range } from "./arguments.ts";
import {
  abortError,
  linkedAbortController,
  timeLeftMs,
  subscribeToAbort,
  sleep,
  raceAgainstDeadline,
  type TimeBudget,
} from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, hasCode, invalidArgument } from "../core/errors.ts";
import type { HeldLease } from "./lease.ts";
import {
  isInQueue,
  keyRangeOfLockQueue,
  LEASE_REMOVED_MESSAGE,
  readKeyAhead,
  readQueueHead,
  type QueueKeyAtRevision,
} from "./lock-queue.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import { sendGuardedTxn } from "./transaction.ts";
import type { CallOptions, Guard, Leader, Lock } from "./types.ts";
import { ResumingWatch, falseIfTransient } from "./watch.ts";

const RETRY_DELAY_MS = 100;

export interface LockContender {
  readonly connection: FailoverConnection;
  readonly name: string;
  readonly value: string;
  readonly newLease: (budget: TimeBudget) => Promise<HeldLease>;
}

export interface HeldLock extends Lock {
  readonly lease: HeldLease;
  /** Aborts when the lock is no longer held. Unlike `signal`, it is not triggered by `abort()`. */
  readonly lost: AbortSignal;
  /** Aborted when the holder calls `release`. */
  readonly released: AbortSignal;
  /** Asks the holder to stop, by aborting `signal`. The lock stays held. */
  abort(reason: unknown): void;
}

/** The holder's key and fencing token (`Guard`), and a revision at which that key was first in the lock's queue. */
type LockGuardAndAcquiredRevision = readonly [Guard, number];

/** Waits for the lock. If the contender loses its lease meanwhile, it joins the queue again. Rejects with KvError. */
export function waitToAcquireLock(contender: LockContender, budget: TimeBudget): Promise<HeldLock> {
  return acquireByJoiningQueue(joinQueueAndWait, contender, budget);
}

/** Acquires the lock without waiting. Resolves to undefined if another contender holds it. Rejects with KvError. */
export async function acquireIfFree(
  contender: LockContender,
  budget: TimeBudget,
): Promise<HeldLock | undefined> {
  // Read first, so that polling a lock that is held causes no writes.
  const [holder] = await readQueueHead(contender.connection, contender.name, budget);
  if (holder !== undefined) return undefined;
  try {
    return await acquireByJoiningQueue(acquireLockIfUncontended, contender, budget);
  } catch (error) {
    if (hasCode(error, "conflict")) return undefined;
    throw error;
  }
}

async function acquireByJoiningQueue(
  takeTurn: typeof joinQueueAndWait,
  contender: LockContender,
  budget: TimeBudget,
): Promise<HeldLock> {
  const { connection } = contender;
  for (let isFirst = true; ; isFirst = false) {
    const lease = await contender.newLease(singleCallBudget(connection, budget)).catch((error: unknown) => {
      if (isFirst || timeLeftMs(budget) <= RETRY_DELAY_MS) throw error;
      return falseIfTransient(error);
    });
    if (lease === false) continue;
    const waiting = linkedAbortController(budget.signal, lease.signal);
    try {
      const [guard, revision] = await takeTurn(contender, lease, {
        ...budget,
        signal: waiting.signal,
      });
      lease.abortIfRenewalOverdue();
      waiting.signal.throwIfAborted();
      return newHeldLock(contender, lease, guard, revision);
    } catch (error) {
      await lease[Symbol.asyncDispose]();
      if (budget.signal?.aborted === true) throw abortError(budget.signal);
      if (!hasCode(error, "leaseExpired", "lockLost", "unknownOutcome", "unavailable")) throw error;
      if (timeLeftMs(budget) <= RETRY_DELAY_MS)
        throw new KvError("unavailable", `timed out: ${error.message}`, { cause: error });
      await sleep(RETRY_DELAY_MS, budget);
    } finally {
      waiting.abort();
    }
  }
}

/**
 * Puts the contender's key only if the lock has no other contender, and otherwise rejects with "conflict". A failed
 * attempt thus leaves no key that others could mistake for the holder's. If there are other keys under the name, no
 * comparison shows that the queue is empty. The contender then joins the queue, and gives up unless it is first.
 */
async function acquireLockIfUncontended(
  contender: LockContender,
  lease: HeldLease,
  budget: TimeBudget,
): Promise<LockGuardAndAcquiredRevision> {
  const { connection, name, value } = contender;
  const key = contenderKey(name, lease);
  const isEmpty = { ...keyRangeOfLockQueue(name), target: "CREATE", create_revision: 0 } as const;
  const request = {
    compare: [isEmpty],
    success: [
      {
        request_put: {
          key: parseKeyArgument(key),
          value: parseBytesArgument(value, "a value"),
          lease: lease.id,
        },
      },
    ],
    failure: [{ request_range: { key: parseKeyArgument(key) } }],
  };
  // The transaction is idempotent, so it is retried like a read: a second attempt finds the key that the first has put.
  const response = await connection.read(RPCS.txn, request, singleCallBudget(connection, budget));
  const created = response.succeeded
    ? responseRevision(response)
    : response.responses[0]?.response_range?.kvs[0]?.create_revision;
  if (created !== undefined) return [{ key, fencingToken: Number(created) }, responseRevision(response)];
  const [holder] = await readQueueHead(connection, name, singleCallBudget(connection, budget));
  if (holder === undefined) {
    const guard = await joinQueue(contender, lease, budget);
    const [ahead, revision] = await readKeyAhead(
      connection,
      name,
      guard,
      singleCallBudget(connection, budget),
    );
    if (ahead === undefined) return [guard, revision];
  }
  throw new KvError("conflict", `the lock ${JSON.stringify(name)} is held`);
}

async function joinQueue(
  { connection, name, value }: LockContender,
  lease: HeldLease,
  budget: TimeBudget,
): Promise<Guard> {
  const key = contenderKey(name, lease);
  const put = { key: parseKeyArgument(key), value: parseBytesArgument(value, "a value"), lease: lease.id };
  const response = await connection.write(RPCS.put, put, singleCallBudget(connection, budget));
  return { key, fencingToken: responseRevision(response) };
}

async function joinQueueAndWait(
  contender: LockContender,
  lease: HeldLease,
  budget: TimeBudget,
): Promise<LockGuardAndAcquiredRevision> {
  const { connection, name } = contender;
  const guard = await joinQueue(contender, lease, budget);
  for (;;) {
    const [ahead, revision] = await readKeyAhead(
      connection,
      name,
      guard,
      singleCallBudget(connection, budget),
    );
    if (ahead === undefined) return [guard, revision];
    await raceAgainstDeadline(
      waitForNextChange(connection, { key: ahead.key }, revision, budget.signal),
      budget,
    );
    if (timeLeftMs(budget) < 2)
      throw new KvError("conflict", `the lock ${JSON.stringify(name)} did not become free in time`);
  }
}

function newHeldLock(
  { connection, name }: LockContender,
  lease: HeldLease,
  guard: Guard,
  revision: number,
): HeldLock {
  const held = new AbortController();
  const { signal } = held;
  const lose = (cause: Error): void =>
    held.abort(new KvError("lockLost", `the lock ${guard.key} is not held: ${cause.message}`, { cause }));
  subscribeToAbort(lease.signal, () => {
    const { reason } = lease.signal;
    // If the cluster was replaced, report "clusterChanged" as the direct cause. The error is then the same whether a
    // lease renewal or the watch on the lock's key notices first.
    lose(hasCode(reason.cause, "clusterChanged") ? reason.cause : reason);
  });
  // The lock's key is watched, because an operator can delete it while lease renewals keep succeeding.
  const watchKey = async (): Promise<void> => {
    const key = parseKeyArgument(guard.key);
    for (let checked = revision; !signal.aborted;) {
      await waitForNextChange(connection, { key }, checked, signal);
      const response = await sendGuardedTxn(
        connection,
        { success: [{ request_range: { key } }] },
        guard,
        connection.newTimeBudget({ signal }),
      ).catch(falseIfTransient);
      if (response === false) continue;
      checked = responseRevision(response);
      const own = response.responses[0]?.response_range?.kvs[0];
      if (own === undefined || isInQueue(name, own)) continue;
      lose(new KvError("lockLost", LEASE_REMOVED_MESSAGE));
      // The guard stays valid while the key exists, and revoking the lease no longer deletes the key.
      await sendGuardedTxn(
        connection,
        { success: [{ request_delete_range: { key } }] },
        guard,
        connection.newTimeBudget(),
      );
    }
  };
  watchKey().catch(lose);
  const released = new AbortController();
  const release = (): Promise<void> => {
    released.abort();
    return lease[Symbol.asyncDispose]();
  };
  const stop = linkedAbortController(signal);
  return {
    signal: stop.signal,
    abort: (reason) => stop.abort(reason),
    lost: signal,
    released: released.signal,
    guard,
    lease,
    fencingToken: guard.fencingToken,
    release,
    [Symbol.asyncDispose]: release,
  };
}

/**
 * Resolves to the holder's key and the revision of the read. The holder of a lock or election has the oldest key in its
 * queue.
 */
export async function readLockQueueHead(
  connection: FailoverConnection,
  name: string,
  options: CallOptions,
): Promise<QueueKeyAtRevision> {
  requireLockName(name);
  rejectUnknownOptions(options);
  return readQueueHead(connection, name, connection.newTimeBudget(options));
}

export function electionLeaderOf(first: KeyValue | undefined): Leader | undefined {
  return first && { value: first.value.toString(), fencingToken: Number(first.create_revision) };
}

export async function* observe(
  connection: FailoverConnection,
  name: string,
  options: CallOptions,
): AsyncGenerator<Leader | undefined> {
  /** The `mod_revision` of the leader's key at the last yield. Undefined if there was no leader; null before any yield. */
  let yieldedRevision: bigint | undefined | null = null;
  for (;;) {
    try {
      const [first, revision] = await readLockQueueHead(connection, name, options);
      if (first?.mod_revision !== yieldedRevision) yield electionLeaderOf(first);
      yieldedRevision = first?.mod_revision;
      await waitForNextChange(
        connection,
        first === undefined ? keyRangeOfLockQueue(name) : { key: first.key },
        revision,
        options.signal,
      );
    } catch (error) {
      if (options.signal?.aborted === true || connection.closed.aborted) return;
      if (yieldedRevision === null) throw error;
      falseIfTransient(error);
    }
  }
}

/**
 * Waits for a change in `range` with a revision above `after`. Also resolves on a compaction, a transient error or an
 * abort, so the caller must check the keys again.
 */
export async function waitForNextChange(
  connection: FailoverConnection,
  range: Range,
  after: number,
  signal: AbortSignal | undefined,
): Promise<void> {
  try {
    for await (const _ of new ResumingWatch(connection, range, { fromRevision: after + 1, signal })) return;
  } catch (error) {
    if (!hasCode(error, "compacted")) falseIfTransient(error);
  }
}

export function requireLockName(name: string): void {
  if (typeof name !== "string" || name === "")
    throw invalidArgument("the name of a lock or an election must be a string that is not empty");
}

function contenderKey(name: string, lease: HeldLease): string {
  return `${name}/${lease.id.toString(16)}`;
}

/** Returns the deadline and signal for one RPC while waiting for a lock. The RPC gets at most the client's default timeout. */
function singleCallBudget(connection: FailoverConnection, { deadline, signal }: TimeBudget): TimeBudget {
  const usual = connection.newTimeBudget();
  return {
    // The default timeout may grow during the call, when a dial shows that the server is far away.
    get deadline(): number {
      return Math.min(deadline, usual.deadline);
    },
    signal,
  };
}
