import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { Gate, GateClient, SLOW_READER_PATIENCE_MS, type GateLimits } from "../gate.ts";
import { MemorySemaphore, ClientMemoryQuota, type SemaphoreSize } from "./memory-semaphore.ts";
import type { MemoryGauge } from "../../../base/process/memory-gauge.ts";

const MEBIBYTE = 1024 * 1024;

/**
 * A client that stops sending in the middle of a request still holds its memory reservation. This timeout
 * limits how long other clients have to wait for that memory.
 */
const GRANTED_RESERVATION_TIMEOUT_MS = 500;

/** The least memory for running handlers, and for responses. With less, one large call would hold up all small ones. */
const MIN_SHARED_BYTES = 4 * MEBIBYTE;

/** The budget of a server that is given none. */
export const DEFAULT_BUDGET_BYTES = 512 * MEBIBYTE;

/** The part of the budget that may wait to be sent on one socket. */
const UNSENT_PER_SOCKET = { shareOfBudget: 1 / 1024, minBytes: 64 * 1024 };

/** The estimated memory of a small call that waits. */
const WAITING_CALL_BYTES = 4096;
const MIN_WAITING_CALLS_PER_CONNECTION = 2;
/** Connections with a fair share of this size need not hear that it has shrunk. */
const AMPLE_SHARE_BYTES = 2 * MEBIBYTE;

/** Beyond this part of the budget, the calls of heavy clients are refused. */
const SHARE_AT_WHICH_CALLS_ARE_REFUSED = 3 / 4;

const MEMORY_SPENT_REASON =
  "the server's memory for requests and answers is used up, and nothing was done: send fewer calls at once, or give it more memory";

/** A proxy speaks for many clients, so its connection counts as this many. */
const PROXY_WEIGHT = 16;

/** A connection may hold this much for open streams even when their share is spent. */
const GUARANTEED_OPEN_STREAM_BYTES = 32 * 1024;

interface SemaphoreSizes extends Record<
  "httpBodies" | "requests" | "handlers" | "decompression",
  SemaphoreSize
> {
  readonly gate: GateLimits;
}

function semaphoreSizesWithin(maxBytes: number): SemaphoreSizes {
  const minSharedBytes = Math.min(MIN_SHARED_BYTES, maxBytes / 6);
  const handlerBytes = Math.max(minSharedBytes, Math.min(8 * MEBIBYTE, maxBytes / 8));
  const decompressionBytes = Math.min(16 * MEBIBYTE, maxBytes / 8);
  return {
    // HTTP/1 bodies often come slowly, so a large budget lets many arrive at once. A small one has no room for their copies.
    httpBodies: {
      totalBytes: Math.max(maxBytes / 32, maxBytes / 4 - 16 * MEBIBYTE),
      perClientBytes: maxBytes / 128,
    },
    requests: { totalBytes: maxBytes / 32, perClientBytes: MEBIBYTE },
    handlers: { totalBytes: handlerBytes, perClientBytes: handlerBytes / 2 },
    decompression: { totalBytes: decompressionBytes, perClientBytes: decompressionBytes / 4 },
    gate: {
      laneBytes: Math.max(minSharedBytes, maxBytes / 16),
      perClientBytes: Math.max(minSharedBytes / 2, maxBytes / 128),
      parkedBytes: maxBytes / 2,
    },
  };
}

/**
 * Limits the memory that clients can make a server hold. A call reserves memory at three points, and waits if none is
 * free: before a large request is received, before the handler runs, and at the gate for large work (../gate.ts).
 *
 * Headers, small messages and already built responses are counted without a reservation. Three steps bound them:
 *
 *   1. The more connections there are, the less each may send ahead (receive-window.ts, stream-limit.ts).
 *   2. At three quarters of the budget, new calls are refused on connections that hold more than their fair share.
 *      That happens sooner while the whole process is short of memory (base/process/memory-gauge.ts). Connections
 *      whose clients read nothing are then closed, after the same time as at the gate.
 *   3. Beyond the budget, the connections that use the most memory are closed.
 */
export class MemoryBudget {
  /**
   * Limits the memory of large requests that are still being received. Without the limit, all uploads would progress
   * side by side, so 60 writes of 1 MiB could complete at the same moment. That burst would keep a leader busy long
   * enough to lose its leadership.
   */
  readonly requestMemory: MemorySemaphore;
  /**
   * Memory for requests whose handlers are running. Writes are replicated in order, so a new write waits for all writes
   * admitted before it. A low limit keeps that wait short.
   */
  readonly handlerMemorySemaphore: MemorySemaphore;
  readonly gate: Gate;
  /** Memory for decompressed requests. Flow control limits only their compressed size. */
  readonly decompressionMemory: MemorySemaphore;
  /** Memory for the large bodies of requests that are not gRPC, until they are answered. */
  readonly httpBodyMemory: MemorySemaphore;
  maxBytes: number;
  /** The limit on the memory of open streams and watches. It is apart from `maxBytes`, so that they cannot crowd out calls. */
  maxOpenStreamBytes: number;
  openStreamBytes = 0;
  readonly blockedUploadTimeoutMs: number;
  readonly gauge: MemoryGauge | null;
  readonly #accounts = new Set<MemoryAccount>();
  #totalChargedBytes = 0;
  /** The number of connections for which all of them last adjusted their limits. */
  #announcedAccountCount = 1;
  #isLimitCheckScheduled = false;
  #isStallCheckScheduled = false;

  /**
   * `maxBytes` limits the memory of all connections together. Requests that block each other on a connection are
   * refused after `blockedUploadTimeoutMs` (stall-watch.ts).
   */
  constructor(
    maxBytes: number,
    blockedUploadTimeoutMs = 2000,
    maxOpenStreamBytes = Infinity,
    gauge: MemoryGauge | null = null,
  ) {
    this.gauge = gauge;
    const sizes = semaphoreSizesWithin(maxBytes);
    const isProcessShort = (): boolean => gauge !== null && gauge.level !== "enough";
    const isMemoryShort = (exemptBytes: number): boolean =>
      isProcessShort() || 2 * Math.max(exemptBytes, this.#totalChargedBytes) > this.maxBytes;
    const timeouts = { reservationTimeoutMs: GRANTED_RESERVATION_TIMEOUT_MS, isMemoryShort, isProcessShort };
    this.maxOpenStreamBytes = maxOpenStreamBytes;
    this.maxBytes = maxBytes;
    this.blockedUploadTimeoutMs = blockedUploadTimeoutMs;
    this.httpBodyMemory = new MemorySemaphore({ ...sizes.httpBodies, ...timeouts });
    this.requestMemory = new MemorySemaphore({ ...sizes.requests, ...timeouts });
    this.handlerMemorySemaphore = new MemorySemaphore({
      ...sizes.handlers,
      ...timeouts,
      startsTimeoutsOnRequest: true,
    });
    this.decompressionMemory = new MemorySemaphore({ ...sizes.decompression, ...timeouts });
    this.gate = new Gate({ ...sizes.gate, isProcessShort });
    declarePendingWork("bytes charged to no connection", () =>
      this.#accounts
        .values()
        .reduce((rest, { chargedBytes }) => rest - chargedBytes, this.#totalChargedBytes),
    );
    declarePendingWork("bytes held for open streams", () => this.openStreamBytes);
  }

  /** Changes the limits. What is already granted stays. */
  resize(maxBytes: number, maxOpenStreamBytes: number): void {
    const sizes = semaphoreSizesWithin(maxBytes);
    this.maxBytes = maxBytes;
    this.maxOpenStreamBytes = maxOpenStreamBytes;
    this.httpBodyMemory.resize(sizes.httpBodies);
    this.requestMemory.resize(sizes.requests);
    this.handlerMemorySemaphore.resize(sizes.handlers);
    this.decompressionMemory.resize(sizes.decompression);
    this.gate.resize(sizes.gate);
  }

  /** The total memory charged to all open connections, in bytes. */
  get totalChargedBytes(): number {
    return this.#totalChargedBytes;
  }

  /** The part of the limits that applies to heavy clients. It shrinks as the whole process runs out of memory. */
  get usableFraction(): number {
    const level = this.gauge?.level ?? "enough";
    if (level === "enough") return 1;
    return level === "short" ? 1 / 2 : 1 / 8;
  }

  /** Whether more than `maxShare` of the usable budget is in use. */
  isSpent(maxShare: number = SHARE_AT_WHICH_CALLS_ARE_REFUSED): boolean {
    return this.#totalChargedBytes > maxShare * this.usableFraction * this.maxBytes;
  }

  /** What each connection may hold without a reservation. All such shares together are a quarter of the budget. */
  get fairShareBytes(): number {
    return this.maxBytes / 4 / Math.max(1, this.#accounts.size);
  }

  /** Limits the unsent bytes in the kernel, and the size of one write. A client that reads slowly holds both. */
  get maxUnsentBytesPerSocket(): number {
    return Math.max(UNSENT_PER_SOCKET.minBytes, UNSENT_PER_SOCKET.shareOfBudget * this.maxBytes);
  }

  /** Whether over an eighth of the budget is in use, so that clients should get minimal flow-control windows. */
  get needsSmallReceiveWindows(): boolean {
    return 8 * this.#totalChargedBytes > this.maxBytes;
  }

  /**
   * Creates the memory account of a new connection. The budget calls `close` to drop that connection if it uses too
   * much memory.
   */
  openAccount(close: (reason: string) => void): MemoryAccount {
    const account = new MemoryAccount(this, close);
    this.#accounts.add(account);
    if (this.#accounts.size >= 2 * this.#announcedAccountCount && this.fairShareBytes < AMPLE_SHARE_BYTES) {
      this.#announcedAccountCount = this.#accounts.size;
      for (const each of this.#accounts) each.onFairShareShrunk?.();
    }
    return account;
  }

  /** Adjusts the total by `bytes`. Only MemoryAccount calls this. */
  charge(bytes: number): void {
    this.#totalChargedBytes += bytes;
    if (bytes > 0) this.gauge?.recordAllocation(bytes);
    if (this.isSpent()) this.#scheduleLimitEnforcement();
  }

  #scheduleLimitEnforcement(): void {
    this.#watchForStalls();
    if (this.#totalChargedBytes <= this.maxBytes || this.#isLimitCheckScheduled) return;
    this.#isLimitCheckScheduled = true;
    // Defer the check: the connection that is over the limit may be in the middle of handling a frame.
    queueMicrotask(() => {
      this.#isLimitCheckScheduled = false;
      this.#enforceLimit();
    });
  }

  /**
   * A small budget does not apply to priority connections. They carry Raft's messages, whose size the leader limits, and
   * which would only be sent again.
   */
  #enforceLimit(): void {
    const why = "its connection holds most of it";
    const accounts = [...this.#accounts];
    this.#closeLargestConnections(accounts, Math.max(this.maxBytes, DEFAULT_BUDGET_BYTES), why);
    const clients = accounts.filter((each) => this.#accounts.has(each) && !each.isHighPriorityConnection);
    const clientBytes = clients.reduce((sum, { chargedBytes }) => sum + chargedBytes, 0);
    this.#closeLargestConnections(clients, this.maxBytes + this.#totalChargedBytes - clientBytes, why);
  }

  /** Releases everything that a closed account holds. Only MemoryAccount calls this. */
  remove(account: MemoryAccount): void {
    if (this.#accounts.delete(account)) this.#totalChargedBytes -= account.chargedBytes;
    this.#announcedAccountCount = Math.max(1, Math.min(this.#announcedAccountCount, this.#accounts.size));
  }

  /**
   * Applies the gate's rule for slow readers to answers that have no slot. While calls are refused for lack of memory, it
   * closes connections that have a large backlog of responses, and whose clients have read nothing meanwhile.
   */
  #watchForStalls(): void {
    if (this.#isStallCheckScheduled) return;
    this.#isStallCheckScheduled = true;
    for (const account of this.#accounts) account.hasPeerReadDataSinceStallCheck = false;
    const unread = [...this.#accounts].filter(
      ({ unsentBytes, isHighPriorityConnection }) =>
        unsentBytes >= this.maxBytes / 1024 && !isHighPriorityConnection,
    );
    setTimeout(() => {
      const stalled = unread.filter(
        ({ hasPeerReadDataSinceStallCheck, unsentBytes }) =>
          !hasPeerReadDataSinceStallCheck && unsentBytes > 0,
      );
      // Half leaves room for the calls that were refused.
      const goalBytes = (this.usableFraction * this.maxBytes) / 2;
      if (this.isSpent())
        this.#closeLargestConnections(stalled, goalBytes, "the client does not read its answers");
      this.#isStallCheckScheduled = false;
      if (this.isSpent()) this.#watchForStalls();
    }, SLOW_READER_PATIENCE_MS).unref();
  }

  /** Closes the connections of `accounts`, largest first, until the total memory in use is at most `maxBytes`. */
  #closeLargestConnections(accounts: readonly MemoryAccount[], maxBytes: number, why: string): void {
    if (this.#totalChargedBytes <= maxBytes) return;
    for (const account of accounts.toSorted((one, other) => other.chargedBytes - one.chargedBytes)) {
      if (this.#totalChargedBytes <= maxBytes) return;
      if (!this.#accounts.has(account)) continue;
      account.close();
      account.closeConnection(`too much memory is in use, and ${why} (${account.chargedBytes} bytes)`);
    }
  }
}

/** Tracks the memory held by one connection. */
export class MemoryAccount {
  readonly closeConnection: (reason: string) => void;
  readonly budget: MemoryBudget;
  readonly requestMemory: ClientMemoryQuota;
  readonly handlerMemoryQuota: ClientMemoryQuota;
  readonly gate: GateClient;
  readonly decompressionMemory: ClientMemoryQuota;
  readonly httpBodyMemory: ClientMemoryQuota;
  /** Logs why requests of this connection are refused. */
  reportRefusal: (reason: string) => void = () => {};
  /** Called when the number of connections has doubled. */
  onFairShareShrunk: (() => void) | null = null;
  /** Called when a call has stopped waiting for memory. */
  onWaitEnded: (() => void) | null = null;
  /** How many of this connection's calls wait to be received or served. */
  waitingCallCount = 0;
  /** Whether the connection has priority: it bypasses fair scheduling, and never waits for other connections' memory. */
  isHighPriorityConnection = false;
  /** Whether the peer has read any data since the last stall check began. */
  hasPeerReadDataSinceStallCheck = false;
  /** The part of `totalChargedBytes` that is outgoing data, buffered until the peer reads it. */
  unsentBytes = 0;
  #chargedBytes = 0;
  #openStreamBytes = 0;
  #weight = 1;
  #isOpen = true;

  constructor(budget: MemoryBudget, closeConnection: (reason: string) => void) {
    this.budget = budget;
    this.closeConnection = closeConnection;
    const countWaiting = (change: number): void => {
      this.waitingCallCount += change;
      if (change < 0 && this.#isOpen) this.onWaitEnded?.();
    };
    this.requestMemory = new ClientMemoryQuota(budget.requestMemory, countWaiting);
    this.handlerMemoryQuota = new ClientMemoryQuota(budget.handlerMemorySemaphore, countWaiting);
    this.httpBodyMemory = new ClientMemoryQuota(budget.httpBodyMemory, countWaiting);
    this.gate = new GateClient(budget.gate);
    this.decompressionMemory = new ClientMemoryQuota(budget.decompressionMemory, countWaiting);
  }

  markAsProxy(): void {
    if (this.#weight === PROXY_WEIGHT) return;
    this.#weight = PROXY_WEIGHT;
    for (const quota of [this.requestMemory, this.handlerMemoryQuota]) quota.weight = PROXY_WEIGHT;
    this.gate.markAsProxy(PROXY_WEIGHT);
  }

  /** What this connection may hold without a reservation. */
  get fairShareBytes(): number {
    const { fairShareBytes, maxBytes } = this.budget;
    return Math.max(fairShareBytes, Math.min(this.#weight * fairShareBytes, maxBytes / 16));
  }

  /** How many of this connection's calls may wait at the server. Further ones should wait at the client. */
  get maxWaitingCalls(): number {
    const { maxBytes, needsSmallReceiveWindows } = this.budget;
    // A small budget needs the limit in advance, because one burst could spend it.
    const isAmple = maxBytes >= DEFAULT_BUDGET_BYTES && !needsSmallReceiveWindows;
    if (this.isHighPriorityConnection || isAmple) return Infinity;
    return Math.max(MIN_WAITING_CALLS_PER_CONNECTION, Math.floor(this.fairShareBytes / WAITING_CALL_BYTES));
  }

  /** Returns why this connection's new calls are refused, or null. `maxShare` is the part of the budget that may be in use. */
  reasonToRefuseCalls(maxShare?: number): string | null {
    if (!this.budget.isSpent(maxShare) || this.isHighPriorityConnection) return null;
    if (this.#chargedBytes <= Math.max(WAITING_CALL_BYTES, this.fairShareBytes)) return null;
    return MEMORY_SPENT_REASON;
  }

  /** Returns why a large request is refused although its turn has come, or null. That frees the part that has arrived. */
  reasonToRefuseUpload(bytes: number): string | null {
    return this.budget.gauge?.hasRoomForRequest(bytes) === false ? MEMORY_SPENT_REASON : null;
  }

  /**
   * Counts memory for an open stream or watch. If there is no room, counts nothing and returns why. A vital stream, and a
   * connection that holds little, may go beyond the share.
   */
  holdForOpenStream(bytes: number, isVital: boolean): string | null {
    const { openStreamBytes, maxOpenStreamBytes, gauge } = this.budget;
    const isLight = this.#openStreamBytes + bytes <= GUARANTEED_OPEN_STREAM_BYTES;
    const factor = isVital ? 1.5 : isLight ? 1.25 : 1;
    if (openStreamBytes + bytes > factor * maxOpenStreamBytes && !this.isHighPriorityConnection)
      return "the server's memory for open streams and watches is used up: close some, or give it more memory";
    gauge?.recordAllocation(bytes);
    this.#openStreamBytes += bytes;
    this.budget.openStreamBytes += bytes;
    return null;
  }

  releaseForOpenStream(bytes: number): void {
    this.#openStreamBytes -= bytes;
    this.budget.openStreamBytes -= bytes;
  }

  get chargedBytes(): number {
    return this.#chargedBytes;
  }

  /** Charges `bytes` to this account, or releases them if negative. */
  charge(bytes: number): void {
    if (!this.#isOpen) return;
    this.#chargedBytes += bytes;
    this.budget.charge(bytes);
  }

  /** Charges bytes that are buffered because the socket is full, or releases them if negative. */
  chargeUnsent(bytes: number): void {
    this.unsentBytes += bytes;
    if (bytes < 0) this.hasPeerReadDataSinceStallCheck = true;
    this.charge(bytes);
  }

  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.budget.remove(this);
  }
}
