/** Far longer than a busy disk takes, and short enough that the next leader serves a call before it times out. */
const STALL_MS = 3000;

/** Notices a write that the disk does not finish (P11). It counts ticks, so a pause of the process is no stall. */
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
