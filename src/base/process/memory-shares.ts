/**
 * Divides the memory limit of a process among everything that load can make grow. Each holder waits, evicts or refuses
 * at its share. What is left after the runtime and the key index is the **budget**:
 *
 *   limit      64 MiB   128 MiB   256 MiB     1 GiB
 *   index       8        16        32         384
 *   budget     16        72       184         600
 *
 * The shares add up to more than the budget, because they are not all full at once: a pending write is also a call's
 * request, and a follower has no pending writes.
 */
import type { Clock } from "../clock.ts";
import { createLogger } from "../observability/logger.ts";
import { memoryLimitBytes, readableMemoryLimitBytes } from "./cgroup.ts";
import { ProcessLocal } from "./process-local.ts";

const MIB = 1024 * 1024;

/** What a process needs without clients: its heap, its reused buffers, the code in use, and garbage. */
const RUNTIME_BYTES = 40 * MIB;
/** A large process keeps this much free of the index. */
const NON_INDEX_BYTES = 256 * MIB;
/** With less, one request of the largest usual size would not fit. */
const MIN_BUDGET_BYTES = 16 * MIB;
/** The estimated memory of an idle connection. */
const CONNECTION_BYTES = 6 * 1024;

const MIN_ANSWER_CHUNK_BYTES = 64 * 1024;
const MAX_ANSWER_CHUNK_BYTES = 256 * 1024;

const LIMIT_CHECK_INTERVAL_MS = 3000;

export interface MemoryShares {
  /** Infinity in the simulator, where the real use of memory says nothing about one process. */
  readonly limitBytes: number;
  /** Requests and answers on their way (net/grpc/http2/memory-budget.ts). */
  readonly trafficBytes: number;
  /** Streams and watches, which may stay open for days. */
  readonly openStreamBytes: number;
  readonly maxConnections: number;
  /** Writes that a leader has appended and not applied. */
  readonly pendingWriteBytes: number;
  /** The applied entries that a leader caches, and the unapplied ones beyond which a follower acknowledges later. */
  readonly logWindowBytes: number;
  /** Each of the queues outside the transport: JSON answers, relayed answers, calls that a rate limit delays, and an agent's log. */
  readonly queueBytes: number;
  /** Each cache of buffers. */
  readonly cacheBytes: number;
  /** How much of a long answer is encoded at a time. A client that reads slowly holds that much. */
  readonly answerChunkBytes: number;
  /** The keys and values in one page of a list or of the history. A page is encoded whole. */
  readonly answerPageBytes: number;
}

/** Returns the default limit of the key index. It is at most half, because a follower has two while it installs a snapshot. */
export function maxIndexBytesWithin(limitBytes: number): number {
  return Math.floor(Math.max(limitBytes / 8, (limitBytes - NON_INDEX_BYTES) / 2));
}

export function memoryBudgetWithin(limitBytes: number): number {
  if (limitBytes === Infinity) return Infinity;
  return Math.max(MIN_BUDGET_BYTES, limitBytes - RUNTIME_BYTES - maxIndexBytesWithin(limitBytes));
}

/** A share with an upper bound would serve no client sooner if it were larger. */
export function sharesOfBudget(budgetBytes: number, limitBytes: number = Infinity): MemoryShares {
  const share = (divisor: number, maxBytes: number = Infinity): number =>
    Math.min(maxBytes, Math.floor(budgetBytes / divisor));
  const answerChunkBytes = Math.max(MIN_ANSWER_CHUNK_BYTES, share(1024, MAX_ANSWER_CHUNK_BYTES));
  return {
    limitBytes,
    trafficBytes: share(2, 512 * MIB),
    openStreamBytes: share(4),
    maxConnections: Math.floor(share(4) / CONNECTION_BYTES),
    pendingWriteBytes: share(3),
    logWindowBytes: share(16, 4 * MIB),
    queueBytes: share(8, 64 * MIB),
    cacheBytes: share(16, 8 * MIB),
    answerChunkBytes,
    answerPageBytes: 4 * answerChunkBytes,
  };
}

function sharesOfLimit(limitBytes: number): MemoryShares {
  return sharesOfBudget(memoryBudgetWithin(limitBytes), limitBytes);
}

/** The shares of this process. `followMemoryLimit` keeps them up to date. */
export const memoryShares = new ProcessLocal(() => sharesOfLimit(memoryLimitBytes()));

/** These are called after the shares have changed. A holder that copies its share must add itself. */
export const memoryShareListeners = new ProcessLocal(() => new Set<(shares: MemoryShares) => void>());

/** Reads the limit again from time to time, because a container can be resized while it runs. */
export function followMemoryLimit(
  clock: Pick<Clock, "setTimer">,
  readLimit: () => number | null = readableMemoryLimitBytes,
): void {
  clock.setTimer(LIMIT_CHECK_INTERVAL_MS, () => {
    followMemoryLimit(clock, readLimit);
    const limitBytes = readLimit();
    if (limitBytes === null || limitBytes === memoryShares.get().limitBytes) return;
    createLogger("server").info("the memory limit has changed", { limitBytes });
    const shares = Object.assign(memoryShares.get(), sharesOfLimit(limitBytes));
    for (const listener of memoryShareListeners.get()) listener(shares);
  });
}
