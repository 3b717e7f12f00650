/** The leases and locks of a client, and the order in which it gives them up when it closes. */
import { AsyncLocalStorage } from "node:async_hooks";
import {
  linkedAbortController,
  onAbort,
  sleep,
  withinBudget,
  type TimeBudget,
} from "../client-core/budget.ts";
import type { FailoverConnection } from "../client-core/connection.ts";
import { KvError } from "../client-core/errors.ts";
import { HeldLease } from "./lease.ts";
import type { HeldLock } from "./locks.ts";
import { warn } from "./warning.ts";

/**
 * How long `close` waits for the release of a lock taken without `withLock`. The client cannot tell when such a holder
 * has stopped.
 */
const LOCK_RELEASE_TIMEOUT_MS = 250;
/** The default timeout of `close`. */
export const DEFAULT_CLOSE_TIMEOUT_MS = 5000;

/** A running callback of `withLock`. */
interface LockCallback {
  /** The lease of the callback's lock, and the leases that the callback has created. */
  readonly leases: WeakSet<HeldLease>;
  /** Aborted when `close` no longer needs to wait for the callback. */
  readonly awaited: AbortController;
}

export class ClientResources {
  readonly #connection: FailoverConnection;
  readonly #closing = new AbortController();
  readonly #renewedLeases = new Set<HeldLease>();
  /** Leases that are no longer renewed, but may not have expired yet. */
  readonly #expiring = new Set<HeldLease>();
  readonly #manualLocks = new WeakMap<HeldLease, HeldLock>();
  readonly #lockCallbacks = new Set<LockCallback>();
  /** The `withLock` callbacks that enclose the running code. */
  readonly #enclosing = new AsyncLocalStorage<readonly LockCallback[]>();
  /**
   * The number of unfinished write operations. The connection cannot count them, because one operation can take several
   * calls.
   */
  #openWrites = 0;
  #refusesWrites = false;
  readonly #writesEnded = new AbortController();
  #closed: Promise<void> | null = null;
  #deadline: number | undefined;

  constructor(connection: FailoverConnection) {
    this.#connection = connection;
  }

  /** Aborted when `close` begins. The connection closes later. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** Runs a call, and aborts its signal when `close` begins. */
  async untilClosing<Result>(
    budget: TimeBudget,
    call: (budget: TimeBudget) => Promise<Result>,
  ): Promise<Result> {
    const stop = linkedAbortController(budget.signal, this.closing);
    try {
      return await call({ ...budget, signal: stop.signal });
    } finally {
      stop.abort();
    }
  }

  /** Wraps a write operation, so that `close` waits for it. */
  awaitedAtClose<Write extends (...args: never[]) => Promise<unknown>>(write: Write): Write {
    return (async (...args) => {
      if (this.#refusesWrites) throw new KvError("closed", "the client is closed");
      this.#openWrites += 1;
      try {
        return await write(...args);
      } finally {
        this.#openWrites -= 1;
        if (this.#refusesWrites && this.#openWrites === 0) this.#writesEnded.abort();
      }
    }) as Write;
  }

  async newLease(
    ttl: number | undefined,
    budget: TimeBudget,
    connection: FailoverConnection = this.#connection,
  ): Promise<HeldLease> {
    const lease = await this.untilClosing(budget, (step) => HeldLease.grant(connection, ttl, step));
    for (const work of this.#enclosingCallbacks()) work.leases.add(lease);
    for (const old of this.#expiring) if (old.remainingMs === 0) this.#expiring.delete(old);
    this.#renewedLeases.add(lease);
    onAbort(lease.signal, () => {
      this.#renewedLeases.delete(lease);
      this.#expiring.add(lease);
    });
    onAbort(lease.disposed, () => this.#expiring.delete(lease));
    this.closing.throwIfAborted();
    return lease;
  }

  /**
   * Renews a lock until its signal aborts. The lease is then left to expire instead of being revoked, so that the
   * holder has time to stop.
   */
  holdLock(lock: HeldLock): HeldLock {
    this.closing.throwIfAborted();
    this.#manualLocks.set(lock.lease, lock);
    onAbort(lock.signal, () => {
      if (this.closing.aborted) return;
      if (lock.lost.aborted && !lock.released.aborted) warn(lock.lost.reason.message);
      lock.lease.stopRenewing();
    });
    return lock;
  }

  /** Keeps a lock until `run` has ended, and releases it. */
  async holdLockDuring<Result>(
    lock: HeldLock,
    run: (lock: HeldLock) => Result | Promise<Result>,
  ): Promise<Result> {
    this.closing.throwIfAborted();
    const work: LockCallback = { leases: new WeakSet([lock.lease]), awaited: new AbortController() };
    this.#lockCallbacks.add(work);
    try {
      const result = await this.#enclosing.run([...this.#enclosingCallbacks(), work], run, lock);
      lock.lease.checkExpiry();
      lock.lost.throwIfAborted();
      return result;
    } finally {
      this.#lockCallbacks.delete(work);
      // On Node.js 20, an enabled AsyncLocalStorage slows down every promise of the process.
      if (this.#lockCallbacks.size === 0) this.#enclosing.disable();
      work.awaited.abort();
      await lock.release();
    }
  }

  /** Releases all locks and leases, and closes the connection. Repeated calls keep the first deadline. Never rejects. */
  close(deadline: number): Promise<void> {
    this.#deadline ??= deadline;
    // If `close` is called without a deadline from within a `withLock` callback, each could wait for the other forever.
    // `close` therefore waits for that callback only for the default timeout. It still waits, because the caller may be
    // a signal handler that the callback installed, and the callback may still be working.
    if (this.#deadline === Infinity)
      for (const { awaited } of this.#enclosingCallbacks())
        void sleep(DEFAULT_CLOSE_TIMEOUT_MS, { signal: awaited.signal }).then(() => awaited.abort());
    this.#closed ??= this.#releaseAll(deadline);
    this.#closing.abort(new KvError("closed", "the client is closed"));
    return this.#closed;
  }

  async #releaseAll(deadline: number): Promise<void> {
    const works = Array.from(this.#lockCallbacks, ({ awaited }) => awaited.signal);
    const locks = this.#livingLeases().flatMap((lease) => this.#manualLocks.get(lease)?.released ?? []);
    await Promise.all([
      allAborted(works, deadline),
      allAborted(locks, Math.min(deadline, performance.now() + LOCK_RELEASE_TIMEOUT_MS)),
    ]);
    this.#refusesWrites = true;
    if (this.#openWrites > 0) await allAborted([this.#writesEnded.signal], deadline);
    await this.#connection.finishWrites({ deadline });
    const running = [...this.#lockCallbacks];
    for (const { awaited } of running) awaited.abort();
    // The leases of a callback that still runs are left to expire. Revoking them would let a second holder start at
    // once.
    const unused = this.#livingLeases().filter((lease) => !running.some(({ leases }) => leases.has(lease)));
    await Promise.all(unused.map((lease) => lease[Symbol.asyncDispose]()));
    this.#connection.close();
  }

  #livingLeases(): readonly HeldLease[] {
    return [...this.#renewedLeases, ...this.#expiring].filter((lease) => lease.remainingMs > 0);
  }

  #enclosingCallbacks(): readonly LockCallback[] {
    return (this.#enclosing.getStore() ?? []).filter((work) => this.#lockCallbacks.has(work));
  }
}

/** Resolves when all signals are aborted, or at the deadline. */
async function allAborted(signals: readonly AbortSignal[], deadline: number): Promise<void> {
  const aborts = signals.map((signal) => new Promise<void>((resolve) => onAbort(signal, resolve)));
  await withinBudget(Promise.all(aborts), { deadline });
}
