/**
 * A disk write that takes this long counts as stalled. The value is far above a busy disk's latency, but leaves time to
 * elect a new leader before client calls time out.
 */
const STALL_THRESHOLD_MS = 3000;

/**
 * Detects a disk write that hangs. It measures time in ticks, which stop while the process is paused, so a pause is not
 * mistaken for a stalled disk.
 */
export class DiskStallDetector {
  readonly #tickMs: number;
  readonly #onChange: (isStalled: boolean) => void;
  #pendingWriteAgeMs = 0;

  constructor(tickMs: number, onChange: (isStalled: boolean) => void) {
    this.#tickMs = tickMs;
    this.#onChange = onChange;
  }

  tick(isWriting: boolean): void {
    this.#setPendingWriteAgeMs(isWriting ? this.#pendingWriteAgeMs + this.#tickMs : 0);
  }

  /** Called when a write has succeeded. */
  recordWriteSuccess(): void {
    this.#setPendingWriteAgeMs(0);
  }

  #setPendingWriteAgeMs(waitedMs: number): void {
    const wasStalled = this.#pendingWriteAgeMs >= STALL_THRESHOLD_MS;
    const isStalled = waitedMs >= STALL_THRESHOLD_MS;
    this.#pendingWriteAgeMs = waitedMs;
    if (isStalled !== wasStalled) this.#onChange(isStalled);
  }
}
