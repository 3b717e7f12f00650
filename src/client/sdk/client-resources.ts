/** Tracks a client's leases, locks and in-flight writes, so that `close` can end them in a safe order. */
import { AsyncLocalStorage } from "node:async_hooks";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import {
  linkedAbortController,
  subscribeToAbort,
  sleep,
  raceAgainstDeadline,
  type TimeBudget,
} from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError } from "../core/errors.ts";
import { HeldLease } from "./lease.ts";
import type { HeldLock } from "./locks.ts";
import { warn } from "./warning.ts";

/**
 * How long `close` waits for the application to release a lock that it took without `withLock`. Such a lock has no
 * callback, so the client cannot tell when the protected work has ended.
 */
const LOCK_RELEASE_TIMEOUT_MS = 250;
/** The default timeout of `close`. */
export const DEFAULT_CLOSE_TIMEOUT_MS = 5000;

/** A running callback of `withLock`. */
interface RunningLockCallback {
  /** The lease of the callback's lock, and the leases that the callback has created. */
  readonly leases: WeakSet<HeldLease>;
  /** Aborted when `close` no longer needs to wait for the callback. */
  readonly controllerToUnblockClose: AbortController;
}

export class ClientResources {
  readonly #connection: FailoverConnection;
  readonly #closeController = new AbortController();
  readonly #keptAliveLeases = new Set<HeldLease>();
  /** Leases that are no longer renewed, but may not have expired yet. */
  readonly #leasesNoLongerRenewed = new Set<HeldLease>();
  readonly #unscopedLocksByLease = new WeakMap<HeldLease, HeldLock>();
  readonly #runningLockCallbacks = new Set<RunningLockCallback>();
  /** The `withLock` callbacks that enclose the currently running code. There are several if locks are nested. */
  readonly #asyncContextOfLockCallbacks = new AsyncLocalStorage<readonly RunningLockCallback[]>();
  /**
   * The number of unfinished write operations. The connection cannot count them, because one operation can take several
   * calls.
   */
  #inFlightWriteCount = 0;
  #refusesWrites = false;
  readonly #abortedWhenWritesHaveDrained = new AbortController();
  #closePromise: Promise<void> | null = null;
  #closeDeadlineMs: number | undefined;

  constructor(connection: FailoverConnection) {
    this.#connection = connection;
  }

  /** Aborted when `close` begins. The connection closes later. */
  get closingSignal(): AbortSignal {
    return this.#closeController.signal;
  }

  /** Runs a call, and aborts its signal when `close` begins. */
  async runAndAbortOnClose<Result>(
    budget: TimeBudget,
    call: (budget: TimeBudget) => Promise<Result>,
  ): Promise<Result> {
    const stop = linkedAbortController(budget.signal, this.closingSignal);
    try {
      return await call({ ...budget, signal: stop.signal });
    } finally {
      stop.abort();
    }
  }

  /** Wraps a write operation, so that `close` waits for it. */
  wrapWriteSoCloseWaitsForIt<Write extends (...args: never[]) => Promise<unknown>>(write: Write): Write {
    return (async (...args) => {
      if (this.#refusesWrites) throw new KvError("closed", "the client is closed");
      this.#inFlightWriteCount += 1;
      try {
        return await write(...args);
      } finally {
        this.#inFlightWriteCount -= 1;
        if (this.#refusesWrites && this.#inFlightWriteCount === 0) this.#abortedWhenWritesHaveDrained.abort();
      }
    }) as Write;
  }

  async grantLease(
    ttl: number | undefined,
    budget: TimeBudget,
    connection: FailoverConnection = this.#connection,
  ): Promise<HeldLease> {
    const lease = await this.runAndAbortOnClose(budget, (step) => HeldLease.grant(connection, ttl, step));
    for (const work of this.#enclosingLockCallbacks()) work.leases.add(lease);
    for (const old of this.#leasesNoLongerRenewed)
      if (old.remainingMs === 0) this.#leasesNoLongerRenewed.delete(old);
    this.#keptAliveLeases.add(lease);
    subscribeToAbort(lease.signal, () => {
      this.#keptAliveLeases.delete(lease);
      this.#leasesNoLongerRenewed.add(lease);
    });
    subscribeToAbort(lease.disposed, () => this.#leasesNoLongerRenewed.delete(lease));
    this.closingSignal.throwIfAborted();
    return lease;
  }

  /**
   * Keeps renewing a lock's lease until `lock.signal` aborts. It does not revoke the lease, because that would free the
   * lock at once. The time until the lease expires lets the application stop the protected work.
   */
  trackUnscopedLock(lock: HeldLock): HeldLock {
    this.closingSignal.throwIfAborted();
    this.#unscopedLocksByLease.set(lock.lease, lock);
    subscribeToAbort(lock.signal, () => {
      if (this.closingSignal.aborted) return;
      if (lock.lost.aborted && !lock.released.aborted) warn(lock.lost.reason.message);
      lock.lease.stopRenewing();
    });
    return lock;
  }

  /** Calls `run` with the already acquired `lock`, and releases the lock when `run` returns or throws. */
  async holdLockDuring<Result>(
    lock: HeldLock,
    run: (lock: HeldLock) => Result | Promise<Result>,
  ): Promise<Result> {
    this.closingSignal.throwIfAborted();
    const work: RunningLockCallback = {
      leases: new WeakSet([lock.lease]),
      controllerToUnblockClose: new AbortController(),
    };
    this.#runningLockCallbacks.add(work);
    try {
      const result = await this.#asyncContextOfLockCallbacks.run(
        [...this.#enclosingLockCallbacks(), work],
        run,
        lock,
      );
      lock.lease.abortIfRenewalOverdue();
      lock.lost.throwIfAborted();
      return result;
    } finally {
      this.#runningLockCallbacks.delete(work);
      work.controllerToUnblockClose.abort();
      await lock.release();
    }
  }

  /** Releases all locks and leases, and closes the connection. Repeated calls keep the first deadline. Never rejects. */
  close(deadline: number): Promise<void> {
    this.#closeDeadlineMs ??= deadline;
    // `close` waits for running `withLock` callbacks. Without a deadline, a callback that awaits `close` would
    // therefore wait forever. So if `close` is called from a callback, wait for that callback only up to the default
    // timeout.
    //
    // Some wait is still needed, because the callback may not be the real caller. Suppose that it installs a SIGTERM
    // handler that calls `close`. AsyncLocalStorage attributes that call to the callback, although the callback is
    // still working and needs its lock.
    if (this.#closeDeadlineMs === Infinity)
      for (const { controllerToUnblockClose } of this.#enclosingLockCallbacks())
        void sleep(DEFAULT_CLOSE_TIMEOUT_MS, { signal: controllerToUnblockClose.signal }).then(() =>
          controllerToUnblockClose.abort(),
        );
    this.#closePromise ??= this.#releaseAll(deadline);
    this.#closeController.abort(new KvError("closed", "the client is closed"));
    return this.#closePromise;
  }

  async #releaseAll(deadline: number): Promise<void> {
    const works = Array.from(
      this.#runningLockCallbacks,
      ({ controllerToUnblockClose }) => controllerToUnblockClose.signal,
    );
    const locks = this.#unexpiredLeases().flatMap(
      (lease) => this.#unscopedLocksByLease.get(lease)?.released ?? [],
    );
    await Promise.all([
      waitForAllAborted(works, deadline),
      waitForAllAborted(
        locks,
        Math.min(
          deadline,
          performance.now() + callTimeoutMs(LOCK_RELEASE_TIMEOUT_MS, this.#connection.roundTripMs),
        ),
      ),
    ]);
    this.#refusesWrites = true;
    if (this.#inFlightWriteCount > 0)
      await waitForAllAborted([this.#abortedWhenWritesHaveDrained.signal], deadline);
    await this.#connection.drainWrites({ deadline });
    const running = [...this.#runningLockCallbacks];
    for (const { controllerToUnblockClose } of running) controllerToUnblockClose.abort();
    // Do not revoke the leases of a `withLock` callback that is still running, because another client could then take
    // the lock at once. Let them expire instead.
    const unused = this.#unexpiredLeases().filter(
      (lease) => !running.some(({ leases }) => leases.has(lease)),
    );
    await Promise.all(unused.map((lease) => lease[Symbol.asyncDispose]()));
    this.#connection.close();
  }

  #unexpiredLeases(): readonly HeldLease[] {
    return [...this.#keptAliveLeases, ...this.#leasesNoLongerRenewed].filter(
      (lease) => lease.remainingMs > 0,
    );
  }

  #enclosingLockCallbacks(): readonly RunningLockCallback[] {
    return (this.#asyncContextOfLockCallbacks.getStore() ?? []).filter((work) =>
      this.#runningLockCallbacks.has(work),
    );
  }
}

/** Resolves when all signals are aborted, or at the deadline. */
async function waitForAllAborted(signals: readonly AbortSignal[], deadline: number): Promise<void> {
  const aborts = signals.map((signal) => new Promise<void>((resolve) => subscribeToAbort(signal, resolve)));
  await raceAgainstDeadline(Promise.all(aborts), { deadline });
}
