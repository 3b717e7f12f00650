import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { remove } from "../../../base/remove.ts";

/** A client need not queue for memory as long as it reserves at most this many bytes in total. */
const QUEUE_BYPASS_MAX_BYTES = 64 * 1024;

/**
 * In its turn, a waiting client gets one reservation, or small ones up to this sum. If each took a turn, a client with many
 * small calls would wait for a whole round of large ones for each of them.
 */
const BYTES_PER_TURN = 64 * 1024;

/**
 * Clients that bypass the queue (QUEUE_BYPASS_MAX_BYTES) are granted memory until the reserved total reaches this
 * multiple of `totalBytes`.
 */
const OVERCOMMIT_FACTOR = 1.5;

/** While memory is short, `reservationTimeoutMs` is this many times as long, because each timeout lets more memory be used. */
const TIMEOUT_FACTOR_IF_MEMORY_SHORT = 10;

export interface SemaphoreLimits {
  /** The soft limit for all clients together. While the total is below it, the next reservation is granted whatever its size. */
  readonly totalBytes: number;
  /** The soft limit for each client. */
  readonly perClientBytes: number;
  /**
   * Limits how long a slow client can block other clients. While any client waits, reservations are checked at this
   * interval. One that is still held at its second check stops counting against `totalBytes`, and counts only against
   * its own client's limit.
   */
  readonly reservationTimeoutMs?: number;
  /** Whether a reservation's timeout begins only with `startTimeout`, rather than when it is granted. */
  readonly startsTimeoutsOnRequest?: boolean;
  /** `exemptBytes` are those of the reservations that have timed out. */
  readonly isMemoryShort?: (exemptBytes: number) => boolean;
  /** While the whole process is short of memory, clients queue for a quarter of `totalBytes`. */
  readonly isProcessShort?: () => boolean;
}

export type SemaphoreSize = Pick<SemaphoreLimits, "totalBytes" | "perClientBytes">;

/**
 * A fair semaphore of bytes. Clients reserve memory before they use it, and waiting clients are served round-robin.
 *
 * Example: the limits are 8 MiB in total and 4 MiB per client, and A and B hold 4 MiB each. C waits for 1 MiB until A
 * or B releases memory. D gets 10 KiB at once, because small reservations bypass the queue until the total reaches 12
 * MiB (8 MiB × OVERCOMMIT_FACTOR).
 */
export class MemorySemaphore {
  limits: SemaphoreLimits;
  /** The reserved bytes that count against their client's limit, but not against `totalBytes`. */
  bytesExemptFromTotalLimit = 0;
  /**
   * The reserved bytes that count against `totalBytes`. Only the classes in this file should use this field and the
   * fields below.
   */
  reservedBytes = 0;
  waitingReservationCount = 0;
  /** The granted reservations that are checked for timeouts. Empty if the limits set no timeout. */
  readonly reservationsWithTimeout: MemoryReservation[] = [];
  /** The FIFO of clients that are below `perClientBytes`, and wait only for `reservedBytes` to drop below `totalBytes`. */
  readonly waitingClients: ClientMemoryQuota[] = [];
  #isInsideGrantLoop = false;
  #isTimeoutCheckScheduled = false;
  #skippedTimeoutChecks = 0;

  constructor(limits: SemaphoreLimits) {
    this.limits = limits;
    declarePendingWork(
      "bytes reserved at a semaphore",
      () => this.reservedBytes + this.bytesExemptFromTotalLimit,
    );
    declarePendingWork("reservations that wait at a semaphore", () => this.waitingReservationCount);
  }

  resize(size: SemaphoreSize): void {
    this.limits = { ...this.limits, ...size };
    this.grantWaitingReservations();
  }

  get hasRoom(): boolean {
    const { totalBytes, isProcessShort } = this.limits;
    return (
      this.reservedBytes < totalBytes / 4 || (this.reservedBytes < totalBytes && isProcessShort?.() !== true)
    );
  }

  grantWaitingReservations(): void {
    // Guard against re-entry: the callback of a grant may release another reservation.
    if (this.#isInsideGrantLoop) return;
    this.#isInsideGrantLoop = true;
    while (this.waitingClients.length > 0 && this.hasRoom) this.waitingClients.shift()?.grantNext();
    this.#isInsideGrantLoop = false;
  }

  /** Periodically checks the granted reservations for timeouts, as long as any reservation is waiting. */
  scheduleTimeoutCheck(): void {
    const { reservationTimeoutMs } = this.limits;
    if (
      reservationTimeoutMs === undefined ||
      this.#isTimeoutCheckScheduled ||
      this.waitingReservationCount === 0
    )
      return;
    this.#isTimeoutCheckScheduled = true;
    setTimeout(() => {
      this.#skippedTimeoutChecks += 1;
      const isShort = this.limits.isMemoryShort?.(this.bytesExemptFromTotalLimit) === true;
      if (!isShort || this.#skippedTimeoutChecks >= TIMEOUT_FACTOR_IF_MEMORY_SHORT) {
        this.#skippedTimeoutChecks = 0;
        for (const claim of this.reservationsWithTimeout.slice()) claim.enforceSlowClientTimeout();
      }
      // Nothing else wakes the waiters when a shortage ends.
      this.grantWaitingReservations();
      this.#isTimeoutCheckScheduled = false;
      this.scheduleTimeoutCheck();
    }, reservationTimeoutMs).unref();
  }
}

/** One client's share of a MemorySemaphore. Its reservations are granted in FIFO order. */
export class ClientMemoryQuota {
  readonly semaphore: MemorySemaphore;
  /** Called with 1 when a reservation begins to wait, and with -1 when it stops. */
  readonly countWaiting: ((change: number) => void) | null;
  /** The bytes granted to this client. Only MemoryReservation updates this field. */
  reservedBytes = 0;
  readonly #waitingReservations: MemoryReservation[] = [];
  /** How many turns this client gets in a row before the next waiting client. */
  weight = 1;
  #bytesInTurns = 0;
  #isQueuedForGrant = false;

  constructor(semaphore: MemorySemaphore, countWaiting: ((change: number) => void) | null = null) {
    this.semaphore = semaphore;
    this.countWaiting = countWaiting;
  }

  /**
   * Reserves `bytes`. If the reservation has to wait, `onGranted` is called when the wait ends. If it is granted at
   * once, the result has `isGranted` set, and there is no callback. A vital reservation of a client that holds little
   * never waits, however much the others hold.
   */
  reserve(bytes: number, onGranted: () => void, isVital: boolean = false): MemoryReservation {
    const claim = new MemoryReservation(this, bytes);
    const { reservedBytes, waitingClients, limits } = this.semaphore;
    const isFree = waitingClients.length === 0 && this.semaphore.hasRoom;
    const isLight = this.reservedBytes + bytes <= QUEUE_BYPASS_MAX_BYTES;
    const mayBypass = isLight && (isVital || reservedBytes < OVERCOMMIT_FACTOR * limits.totalBytes);
    if (this.#waitingReservations.length === 0 && this.#isBelowLimit && (isFree || mayBypass)) {
      claim.grant();
    } else {
      claim.markWaiting(onGranted);
      this.#waitingReservations.push(claim);
      this.#joinSemaphoreQueueIfBelowLimit();
      this.semaphore.scheduleTimeoutCheck();
    }
    return claim;
  }

  get hasWaitingReservations(): boolean {
    return this.#waitingReservations.length > 0;
  }

  /**
   * Grants waiting reservations regardless of the limits, while `mayGrant` returns true. These reservations do not
   * count against `totalBytes`.
   */
  grantMemoryBeyondQuota(mayGrant: () => boolean): void {
    while (this.hasWaitingReservations && mayGrant()) {
      const claim = this.#waitingReservations.shift();
      claim?.grant();
      claim?.exemptFromTotalLimit();
    }
  }

  /** Grants this client's oldest waiting reservation. Only MemorySemaphore calls this. */
  grantNext(): void {
    this.#isQueuedForGrant = false;
    const claim = this.#isBelowLimit ? this.#waitingReservations.shift() : undefined;
    this.#bytesInTurns += Math.min(BYTES_PER_TURN, claim?.bytes ?? Infinity);
    // A proxy keeps the rest of its turns for its next calls. If every client did, most calls would jump the queue.
    const givesUpRest = this.weight === 1 && !this.hasWaitingReservations;
    if (givesUpRest || this.#bytesInTurns >= this.weight * BYTES_PER_TURN) this.#bytesInTurns = 0;
    claim?.grant();
    this.#joinSemaphoreQueueIfBelowLimit();
  }

  /** Wakes waiters after one of this client's reservations was resized or released. */
  wakeWaiters(): void {
    this.#joinSemaphoreQueueIfBelowLimit();
    this.semaphore.grantWaitingReservations();
  }

  get #isBelowLimit(): boolean {
    return this.reservedBytes < this.semaphore.limits.perClientBytes;
  }

  #joinSemaphoreQueueIfBelowLimit(): void {
    while (this.#waitingReservations[0]?.isReleased === true) this.#waitingReservations.shift();
    if (this.#isQueuedForGrant || this.#waitingReservations.length === 0 || !this.#isBelowLimit) return;
    this.#isQueuedForGrant = true;
    if (this.#bytesInTurns === 0) this.semaphore.waitingClients.push(this);
    else this.semaphore.waitingClients.unshift(this);
  }
}

export class MemoryReservation {
  readonly #clientQuota: ClientMemoryQuota;
  #bytes: number;
  /** A "private" reservation counts against its client's limit, but not against the semaphore's total. */
  #state: "waiting" | "granted" | "private" | "released" = "waiting";
  #onGranted: (() => void) | null = null;
  #hasTimeout = false;
  #timesOutAtNextCheck = false;

  constructor(share: ClientMemoryQuota, bytes: number) {
    this.#clientQuota = share;
    this.#bytes = bytes;
  }

  get bytes(): number {
    return this.#bytes;
  }

  get isGranted(): boolean {
    return this.#state === "granted" || this.#state === "private";
  }

  get isReleased(): boolean {
    return this.#state === "released";
  }

  /** Changes the reserved size, even if that exceeds the limits. */
  resize(bytes: number): void {
    this.#adjustTotals(bytes - this.#bytes);
    this.#bytes = bytes;
    this.#clientQuota.wakeWaiters();
  }

  growTo(bytes: number): void {
    if (bytes > this.#bytes) this.resize(bytes);
  }

  shrinkTo(bytes: number): void {
    if (bytes < this.#bytes) this.resize(bytes);
  }

  /** From now on, the holder depends on its client, so the semaphore's `reservationTimeoutMs` applies. */
  startTimeout(): void {
    const { semaphore } = this.#clientQuota;
    if (this.#hasTimeout || !this.isGranted || semaphore.limits.reservationTimeoutMs === undefined) return;
    this.#hasTimeout = true;
    semaphore.reservationsWithTimeout.push(this);
  }

  /** Stops counting the reservation against the total, so that other clients do not wait for a slow one. */
  exemptFromTotalLimit(): void {
    if (this.#state !== "granted") return;
    this.#clientQuota.semaphore.reservedBytes -= this.#bytes;
    this.#clientQuota.semaphore.bytesExemptFromTotalLimit += this.#bytes;
    this.#state = "private";
    this.#clientQuota.wakeWaiters();
  }

  /** Releases the memory, or cancels the wait for it. */
  release(): void {
    if (this.isReleased) return;
    const { semaphore } = this.#clientQuota;
    if (this.#hasTimeout) remove(semaphore.reservationsWithTimeout, this);
    this.#adjustTotals(-this.#bytes);
    this.#state = "released";
    this.#stopWaitingAndTakeCallback();
    this.#clientQuota.wakeWaiters();
  }

  /** Marks the reservation as waiting. Only its `ClientMemoryQuota` calls this. */
  markWaiting(onGranted: () => void): void {
    this.#onGranted = onGranted;
    this.#clientQuota.semaphore.waitingReservationCount += 1;
    this.#clientQuota.countWaiting?.(1);
  }

  /** Grants the reservation and notifies its waiter. Only its `ClientMemoryQuota` calls this. */
  grant(): void {
    if (this.isReleased) return;
    const { semaphore } = this.#clientQuota;
    this.#state = "granted";
    this.#adjustTotals(this.#bytes);
    if (semaphore.limits.startsTimeoutsOnRequest !== true) this.startTimeout();
    this.#stopWaitingAndTakeCallback()?.();
  }

  /**
   * Keeps a slow client from blocking other clients for long. While any client waits, the semaphore calls this every
   * `reservationTimeoutMs`. A reservation that is still held at the second call no longer counts against `totalBytes`.
   * It still counts against `perClientBytes`.
   */
  enforceSlowClientTimeout(): void {
    if (this.#timesOutAtNextCheck) this.exemptFromTotalLimit();
    this.#timesOutAtNextCheck = true;
  }

  #stopWaitingAndTakeCallback(): (() => void) | null {
    const onGranted = this.#onGranted;
    if (onGranted === null) return null;
    this.#onGranted = null;
    this.#clientQuota.semaphore.waitingReservationCount -= 1;
    this.#clientQuota.countWaiting?.(-1);
    return onGranted;
  }

  #adjustTotals(bytes: number): void {
    if (this.isGranted) this.#clientQuota.reservedBytes += bytes;
    if (this.#state === "granted") this.#clientQuota.semaphore.reservedBytes += bytes;
    else if (this.#state === "private") this.#clientQuota.semaphore.bytesExemptFromTotalLimit += bytes;
  }
}
