import { MemorySemaphore, ClientMemoryQuota } from "./memory-semaphore.ts";

const MEBIBYTE = 1024 * 1024;

/**
 * A client that stops sending or reading in the middle of a message still holds its memory reservation. This timeout
 * limits how long other clients have to wait for that memory.
 */
const GRANTED_RESERVATION_TIMEOUT_MS = 500;

/** The least memory for running handlers, and for responses. With less, one large call would hold up all small ones. */
const MIN_SHARED_BYTES = 4 * MEBIBYTE;

/** What a process needs without clients: the runtime, the cached log, and garbage. */
const BASE_MEMORY_BYTES = 32 * MEBIBYTE;
const MIN_BUDGET_BYTES = 8 * MEBIBYTE;
/** A larger budget would serve no client sooner. */
export const MAX_BUDGET_BYTES = 512 * MEBIBYTE;

/** Returns the budget of a process with this memory limit. It is half of what is left, because freed buffers linger as garbage. */
export function budgetBytesWithin(memoryLimitBytes: number): number {
  return Math.max(MIN_BUDGET_BYTES, Math.min(MAX_BUDGET_BYTES, (memoryLimitBytes - BASE_MEMORY_BYTES) / 2));
}

/**
 * Limits the memory that clients can make a server hold. A call reserves memory at three points, and waits if none is
 * free: before a large request is received, before the handler runs, and before a large response is built.
 *
 * Headers, small messages and already built responses are counted without a reservation, so they can exceed the budget.
 * If they do, the connections that use the most memory are closed.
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
  readonly responseMemory: MemorySemaphore;
  /** Memory for decompressed requests. Flow control limits only their compressed size. */
  readonly decompressionMemory: MemorySemaphore;
  readonly maxBytes: number;
  readonly stalledClientTimeoutMs: number;
  readonly #accounts = new Set<MemoryAccount>();
  #totalChargedBytes = 0;
  #isLimitCheckScheduled = false;
  #isStallCheckScheduled = false;

  /**
   * `maxBytes` limits the memory of all connections together. Under memory pressure, a client that reads none of its
   * responses for `stallMs` is disconnected.
   */
  constructor(maxBytes: number, stallMs = 10_000) {
    this.maxBytes = maxBytes;
    this.stalledClientTimeoutMs = stallMs;
    this.requestMemory = new MemorySemaphore({
      totalBytes: maxBytes / 32,
      perClientBytes: MEBIBYTE,
      reservationTimeoutMs: GRANTED_RESERVATION_TIMEOUT_MS,
    });
    const handlerBytes = Math.max(MIN_SHARED_BYTES, Math.min(8 * MEBIBYTE, maxBytes / 8));
    this.handlerMemorySemaphore = new MemorySemaphore({
      totalBytes: handlerBytes,
      perClientBytes: handlerBytes / 2,
    });
    const decompressionBytes = Math.min(16 * MEBIBYTE, maxBytes / 8);
    this.decompressionMemory = new MemorySemaphore({
      totalBytes: decompressionBytes,
      perClientBytes: decompressionBytes / 4,
      reservationTimeoutMs: GRANTED_RESERVATION_TIMEOUT_MS,
    });
    this.responseMemory = new MemorySemaphore({
      totalBytes: Math.max(MIN_SHARED_BYTES, maxBytes / 16),
      perClientBytes: Math.max(MIN_SHARED_BYTES / 2, maxBytes / 128),
      reservationTimeoutMs: GRANTED_RESERVATION_TIMEOUT_MS,
    });
  }

  /** The total memory charged to all open connections, in bytes. */
  get totalChargedBytes(): number {
    return this.#totalChargedBytes;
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
    return account;
  }

  /** Adjusts the total by `bytes`. Only MemoryAccount calls this. */
  charge(bytes: number): void {
    this.#totalChargedBytes += bytes;
    if (this.#isUnderPressure) this.#scheduleLimitEnforcement();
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
    this.#closeLargestConnections(accounts, Math.max(this.maxBytes, MAX_BUDGET_BYTES), why);
    const clients = accounts.filter((each) => this.#accounts.has(each) && !each.isHighPriorityConnection);
    const clientBytes = clients.reduce((sum, { chargedBytes }) => sum + chargedBytes, 0);
    this.#closeLargestConnections(clients, this.maxBytes + this.#totalChargedBytes - clientBytes, why);
  }

  /** Releases everything that a closed account holds. Only MemoryAccount calls this. */
  remove(account: MemoryAccount): void {
    if (this.#accounts.delete(account)) this.#totalChargedBytes -= account.chargedBytes;
  }

  get #isUnderPressure(): boolean {
    return 4 * this.#totalChargedBytes > this.maxBytes;
  }

  /**
   * While memory is short, closes a connection if it has a large backlog of responses and its client reads nothing for
   * `stalledClientTimeoutMs`.
   */
  #watchForStalls(): void {
    if (this.#isStallCheckScheduled) return;
    this.#isStallCheckScheduled = true;
    for (const account of this.#accounts) account.hasPeerReadDataSinceStallCheck = false;
    const unread = [...this.#accounts].filter(({ unsentBytes }) => unsentBytes >= this.maxBytes / 1024);
    setTimeout(() => {
      const stalled = unread.filter(
        ({ hasPeerReadDataSinceStallCheck, unsentBytes }) =>
          !hasPeerReadDataSinceStallCheck && unsentBytes > 0,
      );
      this.#closeLargestConnections(stalled, this.maxBytes / 4, "the client does not read its answers");
      this.#isStallCheckScheduled = false;
      if (this.#isUnderPressure) this.#watchForStalls();
    }, this.stalledClientTimeoutMs).unref();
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
  readonly responseMemory: ClientMemoryQuota;
  readonly decompressionMemory: ClientMemoryQuota;
  /** Whether the connection has priority: it bypasses fair scheduling, and never waits for other connections' memory. */
  isHighPriorityConnection = false;
  /** Whether the peer has read any data since the last stall check began. */
  hasPeerReadDataSinceStallCheck = false;
  /** The part of `totalChargedBytes` that is outgoing data, buffered until the peer reads it. */
  unsentBytes = 0;
  #chargedBytes = 0;
  #isOpen = true;

  constructor(budget: MemoryBudget, closeConnection: (reason: string) => void) {
    this.budget = budget;
    this.closeConnection = closeConnection;
    this.requestMemory = new ClientMemoryQuota(budget.requestMemory);
    this.handlerMemoryQuota = new ClientMemoryQuota(budget.handlerMemorySemaphore);
    this.responseMemory = new ClientMemoryQuota(budget.responseMemory);
    this.decompressionMemory = new ClientMemoryQuota(budget.decompressionMemory);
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
