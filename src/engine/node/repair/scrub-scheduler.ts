/**
 * Schedules the background integrity checks of a member's files, and reports their repairs. Checking the segments
 * (storage/values/scrubber.ts) can take hours, so the other files have a separate check (storage/file-scrubber.ts).
 *
 * Most damage to those other files is repaired by taking a new checkpoint. Meanwhile the member keeps voting and
 * serving, because its state in memory is intact.
 */
import { isDiskFull } from "../../../base/errors.ts";
import type { FileScrubber } from "../../storage/file-scrubber.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/** The pause between two scrubbed chunks, which limits scrubbing to 4 MB/s. */
const SEGMENT_SCRUB_PAUSE_MS = 250;
/**
 * The pause for files other than segments. They are scrubbed in smaller chunks, so a shorter pause gives the same bytes
 * per second.
 */
const NON_SEGMENT_SCRUB_PAUSE_MS = SEGMENT_SCRUB_PAUSE_MS / 8;
/** The pause between two passes is IDLE_MS_PER_MS_OF_SCRUBBING times the last pass's duration, and at least MIN_PAUSE_BETWEEN_PASSES_MS. */
const MIN_PAUSE_BETWEEN_PASSES_MS = 10_000;
const IDLE_MS_PER_MS_OF_SCRUBBING = 5;

/** The retry delay after running out of file descriptors. */
const OUT_OF_FILE_DESCRIPTORS_RETRY_MS = 500;

interface ScrubPass {
  /** Checks the next chunk. Resolves to whether the pass is complete. */
  readonly scrubNextChunk: () => Promise<boolean>;
  readonly chunkPauseMs: number;
  timer?: Timer;
  stepInProgress?: Promise<void>;
}

export class ScrubScheduler {
  readonly #node: NodeContext;
  readonly #scrubber: FileScrubber | undefined;
  readonly #scrubPasses: ScrubPass[];
  /**
   * Wakes the node periodically until a new checkpoint has replaced a damaged file. Checkpoints begin only during a
   * turn, and an idle single-member cluster might not run any.
   */
  #wakeTimer: Timer | null = null;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    const scrubber = node.storage.fileScrubber;
    this.#scrubber = scrubber;
    this.#scrubPasses = [
      { scrubNextChunk: () => node.storage.scrubNextChunk(), chunkPauseMs: SEGMENT_SCRUB_PAUSE_MS },
    ];
    if (scrubber === undefined) return;
    this.#scrubPasses.push({
      scrubNextChunk: () => scrubber.checkNextChunk(),
      chunkPauseMs: NON_SEGMENT_SCRUB_PAUSE_MS,
    });
    scrubber.onDamage = ({ path }) => {
      node.onEvent({ kind: "fileDamaged", path });
      this.#scheduleWake();
    };
  }

  start(): void {
    for (const pass of this.#scrubPasses) this.#schedule(pass, MIN_PAUSE_BETWEEN_PASSES_MS, 0);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    for (const { timer } of this.#scrubPasses) timer?.cancel();
    this.#wakeTimer?.cancel();
    await Promise.all(this.#scrubPasses.map(({ stepInProgress }) => stepInProgress));
  }

  /** Reports damaged files that have been replaced. Called during housekeeping. */
  reportRepairedFiles(): void {
    if (this.#scrubber?.hasDamage !== true) return;
    for (const { kind, path } of this.#scrubber.takeRepairedFiles())
      this.#node.onEvent({ kind: "repaired", what: kind, why: `${path} was damaged, and is replaced` });
    if (this.#scrubber.hasDamage) this.#scheduleWake();
  }

  #scheduleWake(): void {
    if (this.#isStopped) return;
    this.#wakeTimer ??= this.#node.clock.setTimer(SEGMENT_SCRUB_PAUSE_MS, () => {
      this.#wakeTimer = null;
      this.#node.wake();
    });
  }

  #schedule(pass: ScrubPass, delayMs: number, chunks: number): void {
    if (this.#isStopped) return;
    const { clock, fail } = this.#node;
    pass.timer = clock.setTimer(delayMs, () => {
      const restMs = Math.max(
        MIN_PAUSE_BETWEEN_PASSES_MS,
        IDLE_MS_PER_MS_OF_SCRUBBING * chunks * pass.chunkPauseMs,
      );
      pass.stepInProgress = pass.scrubNextChunk().then(
        (isOver) => {
          if (this.#scrubber?.hasDamage === true) this.#scheduleWake();
          return isOver
            ? this.#schedule(pass, restMs, 0)
            : this.#schedule(pass, pass.chunkPauseMs, chunks + 1);
        },
        (error: unknown) =>
          isDiskFull(error) ? this.#schedule(pass, OUT_OF_FILE_DESCRIPTORS_RETRY_MS, chunks) : fail(error),
      );
    });
  }
}
