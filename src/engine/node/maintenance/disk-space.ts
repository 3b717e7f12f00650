import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import type { RaftKvError } from "../../../base/errors.ts";
import { isOutOfDescriptors } from "../../storage/fs/reserve.ts";
import type { Clock, Timer } from "../../../base/clock.ts";
import { LOW_DISK_SPACE_THRESHOLD_BYTES } from "./disk-policy.ts";

const FAILED_WRITE_BACKOFF: Backoff = { firstMs: 100, maxMs: 1000 };

/** Tracks whether the disk is full, based on failed writes, and schedules their retries. */
export class DiskSpace {
  /** The disk space that is available for new data. reserve-keeper.ts sets this field and `isNearlyFull`. */
  availableBytes = Infinity;
  isNearlyFull = false;
  /** The bytes of the emergency disk reserve that small writes may still use. Set by reserve-keeper.ts. */
  bytesLeftForSmallWrites = Infinity;
  /** Whether the last attempt to store a leader's snapshot failed for lack of space. Set by snapshot-receiver.ts. */
  lackedSpaceForSnapshot = false;
  /** Called with the free disk space after each measurement, or with null if the file system reports no size. */
  onMeasured: (freeBytes: number | null) => void = () => {};
  readonly #clock: Clock;
  #onFullnessChanged: (isFull: boolean, why: string) => void = () => {};
  #isFull = false;
  #lacksDescriptors = false;
  #failedWriteCount = 0;
  #pendingRetryAfterFullDisk: {
    readonly timer: Timer;
    readonly retry: PromiseWithResolvers<void>;
    readonly error: RaftKvError;
  } | null = null;
  #isClosed = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get isFull(): boolean {
    return this.#isFull;
  }

  /**
   * Whether writes are blocked because the process has run out of file descriptors. This is handled like a full disk,
   * but it also blocks reads of old entries.
   */
  get isOutOfFileDescriptors(): boolean {
    return this.#isFull && this.#lacksDescriptors;
  }

  /** Whether writes or an incoming snapshot are blocked by a lack of disk space. In that case, deleting files would help. */
  get lacksSpaceForWritesOrSnapshot(): boolean {
    return this.isNearlyFull || this.lackedSpaceForSnapshot || (this.#isFull && !this.#lacksDescriptors);
  }

  /** While this is true, the member reclaims files early, and reports its free space to the leader. */
  get isLowOnSpace(): boolean {
    return this.availableBytes < LOW_DISK_SPACE_THRESHOLD_BYTES;
  }

  /** Calls `onChange` whenever the disk becomes full or has space again. */
  watchFullness(onChange: (isFull: boolean, why: string) => void): void {
    this.#onFullnessChanged = onChange;
  }

  /**
   * Waits before retrying a write that failed with the "diskFull" error `refusal`. Concurrent callers share one timer.
   * Rejects with `refusal` if the server stops.
   */
  waitToRetryWrite(refusal: RaftKvError): Promise<void> {
    if (this.#isClosed) return Promise.reject(refusal);
    this.#lacksDescriptors = isOutOfDescriptors(refusal);
    this.#setFull(true, refusal.message);
    if (this.#pendingRetryAfterFullDisk !== null) return this.#pendingRetryAfterFullDisk.retry.promise;
    this.#failedWriteCount += 1;
    const delayMs = backoffMs(FAILED_WRITE_BACKOFF, this.#failedWriteCount);
    const retry = Promise.withResolvers<void>();
    const timer = this.#clock.setTimer(delayMs, () => {
      this.#pendingRetryAfterFullDisk = null;
      retry.resolve();
    });
    this.#pendingRetryAfterFullDisk = { timer, retry, error: refusal };
    return retry.promise;
  }

  /** Called when a write has succeeded. */
  recordWriteSuccess(): void {
    this.#failedWriteCount = 0;
    this.#setFull(false, "");
  }

  /** Rejects the pending calls of `waitToRetryWrite`, and all later ones. */
  close(): void {
    this.#isClosed = true;
    this.#pendingRetryAfterFullDisk?.timer.cancel();
    this.#pendingRetryAfterFullDisk?.retry.reject(this.#pendingRetryAfterFullDisk.error);
    this.#pendingRetryAfterFullDisk = null;
  }

  #setFull(isFull: boolean, why: string): void {
    if (this.#isFull === isFull) return;
    this.#isFull = isFull;
    this.#onFullnessChanged(isFull, why);
  }
}
