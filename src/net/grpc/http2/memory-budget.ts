import { MemorySemaphore, Share } from "./memory-semaphore.ts";

const MEBIBYTE = 1024 * 1024;

/** How long the other clients wait for one that stops in the middle of a message. */
const PATIENCE_MS = 500;

/**
 * Limits the memory that the peers of a server can make it hold. A call claims room three times, and waits until there is some:
 * before a large request arrives, before it is served, and before a large answer is produced.
 *
 * What no claim covers is counted, too: headers, small messages, and answers that exist already. Only that can fill the budget,
 * and only then are connections closed.
 */
export class MemoryBudget {
  /**
   * Without this, clients send all their messages together, a part of each in turn. 60 writes of 1 MiB would be complete at the same
   * moment, and keep a leader so busy that it is deposed.
   */
  readonly arriving: MemorySemaphore;
  /** A light client waits for the writes in here, so more would only add to its wait. */
  readonly serving = new MemorySemaphore({ totalBytes: 8 * MEBIBYTE, shareBytes: 4 * MEBIBYTE });
  readonly leaving: MemorySemaphore;
  /** For what compressed requests become. No window limits that. */
  readonly inflating = new MemorySemaphore({
    totalBytes: 16 * MEBIBYTE,
    shareBytes: 4 * MEBIBYTE,
    patienceMs: PATIENCE_MS,
  });
  readonly maxBytes: number;
  readonly stallMs: number;
  readonly #accounts = new Set<MemoryAccount>();
  #heldBytes = 0;
  #isCheckDue = false;
  #isWatching = false;

  /** See `maxHeldBytes` and `stallMs` of GrpcServerOptions. */
  constructor(maxBytes: number, stallMs = 10_000) {
    this.maxBytes = maxBytes;
    this.stallMs = stallMs;
    this.arriving = new MemorySemaphore({
      totalBytes: maxBytes / 32,
      shareBytes: MEBIBYTE,
      patienceMs: PATIENCE_MS,
    });
    this.leaving = new MemorySemaphore({
      totalBytes: maxBytes / 16,
      shareBytes: maxBytes / 128,
      patienceMs: PATIENCE_MS,
    });
  }

  /** What all open connections hold together. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Whether clients should send as little as possible without asking. */
  get isTight(): boolean {
    return 8 * this.#heldBytes > this.maxBytes;
  }

  /** Opens the account of a connection. `close` must close the connection. */
  open(close: (reason: string) => void): MemoryAccount {
    const account = new MemoryAccount(this, close);
    this.#accounts.add(account);
    return account;
  }

  /** Only for MemoryAccount. */
  add(bytes: number): void {
    this.#heldBytes += bytes;
    if (this.#isShort) this.#relieve();
  }

  #relieve(): void {
    this.#watch();
    if (this.#heldBytes <= this.maxBytes || this.#isCheckDue) return;
    this.#isCheckDue = true;
    // Not at once: the connection that is over the limit may be in the middle of handling a frame.
    queueMicrotask(() => {
      this.#isCheckDue = false;
      this.#closeLargest([...this.#accounts], this.maxBytes, "its connection holds most of it");
    });
  }

  /** Only for MemoryAccount. */
  remove(account: MemoryAccount): void {
    if (this.#accounts.delete(account)) this.#heldBytes -= account.heldBytes;
  }

  get #isShort(): boolean {
    return 4 * this.#heldBytes > this.maxBytes;
  }

  /** While memory is short, closes connections that read nothing of much that waits for them. */
  #watch(): void {
    if (this.#isWatching) return;
    this.#isWatching = true;
    for (const account of this.#accounts) account.hasRead = false;
    const unread = [...this.#accounts].filter(({ unsentBytes }) => unsentBytes >= this.maxBytes / 1024);
    setTimeout(() => {
      const stalled = unread.filter(({ hasRead, unsentBytes }) => !hasRead && unsentBytes > 0);
      this.#closeLargest(stalled, this.maxBytes / 4, "the client does not read its answers");
      this.#isWatching = false;
      if (this.#isShort) this.#watch();
    }, this.stallMs).unref();
  }

  /** Closes those of `accounts` that hold most until the rest fits into `maxBytes`. */
  #closeLargest(accounts: readonly MemoryAccount[], maxBytes: number, why: string): void {
    for (const account of accounts.toSorted((one, other) => other.heldBytes - one.heldBytes)) {
      if (this.#heldBytes <= maxBytes) return;
      if (!this.#accounts.has(account)) continue;
      account.close();
      account.closeConnection(`too much memory is in use, and ${why} (${account.heldBytes} bytes)`);
    }
  }
}

/** What one connection holds. */
export class MemoryAccount {
  readonly closeConnection: (reason: string) => void;
  readonly budget: MemoryBudget;
  readonly arriving: Share;
  readonly serving: Share;
  readonly leaving: Share;
  readonly inflating: Share;
  /** The connection waits neither for its turn nor for other connections' memory. */
  isUrgent = false;
  /** Set whenever the peer has taken something. */
  hasRead = false;
  /** The part of `heldBytes` that waits for the peer. */
  unsentBytes = 0;
  #heldBytes = 0;
  #isOpen = true;

  constructor(budget: MemoryBudget, closeConnection: (reason: string) => void) {
    this.budget = budget;
    this.closeConnection = closeConnection;
    this.arriving = new Share(budget.arriving);
    this.serving = new Share(budget.serving);
    this.leaving = new Share(budget.leaving);
    this.inflating = new Share(budget.inflating);
  }

  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Holds `bytes` more, or less if below 0. */
  add(bytes: number): void {
    if (!this.#isOpen) return;
    this.#heldBytes += bytes;
    this.budget.add(bytes);
  }

  /** Like `add`, for what a socket could not take. */
  addUnsent(bytes: number): void {
    this.unsentBytes += bytes;
    if (bytes < 0) this.hasRead = true;
    this.add(bytes);
  }

  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.budget.remove(this);
  }
}
