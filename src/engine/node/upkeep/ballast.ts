/**
 * Makes full garbage collections rarer while large entries arrive quickly.
 *
 * A full collection is due when the heap has grown by a fifth (launcher.ts), and the values in the log count as heap. With large values that
 * happens several times between two checkpoints, although only a checkpoint frees them. The collector's settings cannot change after the
 * start. So the member holds a buffer that it never touches: that counts as heap, too, but takes only address space.
 */
import type { Clock, Timer } from "../clock.ts";

const MIB = 1024 * 1024;

/** Up to a fifth of this remains as garbage between two collections. */
const BALLAST_BYTES = 512 * MIB;
/** From this limit on, a member spends memory on rarer collections. With less, the index may need it. */
export const AMPLE_MEMORY_BYTES = 2048 * MIB;

/** The ballast is held while each STEP_BYTES arrive within STEP_MS, in entries of this mean size or more. */
const LARGE_ENTRY_BYTES = 32 * 1024;
const STEP_BYTES = 16 * MIB;
const STEP_MS = 2000;

export class Ballast {
  readonly #clock: Clock;
  readonly #memoryLimitBytes: () => number;
  #buffer: Buffer | null = null;
  #timer: Timer | null = null;
  /** Where the present step has begun. */
  #start = { index: 0, storedBytes: 0, atMs: -Infinity };

  constructor(clock: Clock, memoryLimitBytes: () => number) {
    this.#clock = clock;
    this.#memoryLimitBytes = memoryLimitBytes;
  }

  get isHeld(): boolean {
    return this.#buffer !== null;
  }

  /** Called after entries were applied. `storedBytes` counts all that the store has written, and falls only when that is replaced. */
  applied(index: number, storedBytes: number): void {
    const start = this.#start;
    const bytes = storedBytes - start.storedBytes;
    if (bytes >= 0 && bytes < STEP_BYTES) return;
    const atMs = this.#clock.nowMs();
    this.#start = { index, storedBytes, atMs };
    const areLarge = bytes >= LARGE_ENTRY_BYTES * (index - start.index);
    if (areLarge && atMs - start.atMs <= STEP_MS && this.#memoryLimitBytes() >= AMPLE_MEMORY_BYTES)
      this.#hold();
  }

  drop(): void {
    this.#timer?.cancel();
    this.#buffer = null;
  }

  #hold(): void {
    try {
      this.#buffer ??= Buffer.allocUnsafeSlow(BALLAST_BYTES);
    } catch {
      // The address space is limited.
      return;
    }
    this.#timer?.cancel();
    this.#timer = this.#clock.setTimer(STEP_MS, () => this.drop());
  }
}
