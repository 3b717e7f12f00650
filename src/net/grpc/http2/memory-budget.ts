/**
 * What a connection may hold when half of the budget is used. Slow clients that ask for many large values at once get them
 * one after the other then, instead of being closed.
 */
const FAIR_SHARE_BYTES = 4 * 1024 * 1024;

/**
 * Limits the memory that the peers of a server can make it hold: partly received requests, requests that wait for a
 * handler, and answers that the peer does not read. Limits for single calls and connections do not limit their sum.
 */
export class MemoryBudget {
  readonly #maxBytes: number;
  readonly #accounts = new Set<MemoryAccount>();
  #heldBytes = 0;
  #isCheckDue = false;

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** What all open connections hold together. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Whether half of the budget is used. */
  get isTight(): boolean {
    return 2 * this.#heldBytes > this.#maxBytes;
  }

  /** Opens the account of a connection. `close` must close the connection, and with it the account. */
  open(close: () => void): MemoryAccount {
    const account = new MemoryAccount(this, close);
    this.#accounts.add(account);
    return account;
  }

  /** Only for MemoryAccount. */
  add(bytes: number): void {
    this.#heldBytes += bytes;
    if (this.#heldBytes <= this.#maxBytes || this.#isCheckDue) return;
    this.#isCheckDue = true;
    // Not at once: the connection that is over the limit may be in the middle of handling a frame.
    queueMicrotask(() => {
      this.#isCheckDue = false;
      this.#closeLargest();
    });
  }

  /** Only for MemoryAccount. */
  remove(account: MemoryAccount): void {
    if (this.#accounts.delete(account)) this.#heldBytes -= account.heldBytes;
  }

  /** Closes the connections that hold most until the others fit into the budget. */
  #closeLargest(): void {
    while (this.#heldBytes > this.#maxBytes) {
      let largest: MemoryAccount | null = null;
      for (const account of this.#accounts) {
        if (largest === null || account.heldBytes > largest.heldBytes) largest = account;
      }
      if (largest === null) return;
      largest.close();
      largest.closeConnection();
    }
  }
}

/** What one connection holds. */
export class MemoryAccount {
  readonly closeConnection: () => void;
  readonly #budget: MemoryBudget;
  #heldBytes = 0;
  #isOpen = true;

  constructor(budget: MemoryBudget, closeConnection: () => void) {
    this.#budget = budget;
    this.closeConnection = closeConnection;
  }

  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Whether the connection should not hold more, if it can wait. */
  get isShort(): boolean {
    return this.#heldBytes > FAIR_SHARE_BYTES && this.#budget.isTight;
  }

  /** Holds `bytes` more, or less if below 0. */
  add(bytes: number): void {
    if (!this.#isOpen) return;
    this.#heldBytes += bytes;
    this.#budget.add(bytes);
  }

  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.#budget.remove(this);
  }
}
