/**
 * The stall threshold: far above a busy disk's latency, but short enough for a new leader to serve calls before they
 * time out.
 */
const STALL_MS = 3000;

/** Detects a disk write that hangs. It counts ticks, so a paused process is not mistaken for a stalled disk. */
export class DiskStall {
  readonly #tickMs: number;
  readonly #onChange: (isStalled: boolean) => void;
  #waitedMs = 0;

  constructor(tickMs: number, onChange: (isStalled: boolean) => void) {
    this.#tickMs = tickMs;
    this.#onChange = onChange;
  }

  tick(isWriting: boolean): void {
    this.#set(isWriting ? this.#waitedMs + this.#tickMs : 0);
  }

  /** Called when a write has succeeded. */
  written(): void {
    this.#set(0);
  }

  #set(waitedMs: number): void {
    const wasStalled = this.#waitedMs >= STALL_MS;
    const isStalled = waitedMs >= STALL_MS;
    this.#waitedMs = waitedMs;
    if (isStalled !== wasStalled) this.#onChange(isStalled);
  }
}
