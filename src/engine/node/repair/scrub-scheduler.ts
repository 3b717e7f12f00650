/**
 * Schedules the background integrity checks of a member's files, and reports their repairs. Segments
 * (storage/values/scrubber.ts) are checked separately from the other files (storage/file-scrubber.ts), because checking
 * them can take hours. Most other damaged files are repaired by taking a new checkpoint. The member keeps voting and
 * serving, because its state in memory is intact.
 */
import { isDiskFull } from "../../../base/errors.ts";
import type { FileScrubber } from "../../storage/file-scrubber.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/** The pause between two scrubbed chunks, which limits scrubbing to 4 MB/s. */
const PAUSE_MS = 250;
/**
 * The pause for files other than segments. They are scrubbed in smaller chunks, so a shorter pause gives the same bytes
 * per second.
 */
const FILE_PAUSE_MS = PAUSE_MS / 8;
/** The pause between two passes is REST_FACTOR times the last pass's duration, and at least MIN_REST_MS. */
const MIN_REST_MS = 10_000;
const REST_FACTOR = 5;

/** The retry delay after running out of file descriptors. */
const RETRY_MS = 500;

interface Pass {
  /** Checks the next chunk. Resolves to whether the pass is complete. */
  readonly step: () => Promise<boolean>;
  readonly pauseMs: number;
  timer?: Timer;
  running?: Promise<void>;
}

export class ScrubScheduler {
  readonly #node: NodeContext;
  readonly #scrubber: FileScrubber | undefined;
  readonly #passes: Pass[];
  /** Wakes the node while a damaged file waits for a checkpoint, because a member without peers may have no other turns. */
  #wakeTimer: Timer | null = null;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    const scrubber = node.storage.fileScrubber;
    this.#scrubber = scrubber;
    this.#passes = [{ step: () => node.storage.scrub(), pauseMs: PAUSE_MS }];
    if (scrubber === undefined) return;
    this.#passes.push({ step: () => scrubber.step(), pauseMs: FILE_PAUSE_MS });
    scrubber.onDamage = ({ path }) => {
      node.onEvent({ kind: "fileDamaged", path });
      this.#scheduleWake();
    };
  }

  start(): void {
    for (const pass of this.#passes) this.#schedule(pass, MIN_REST_MS, 0);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    for (const { timer } of this.#passes) timer?.cancel();
    this.#wakeTimer?.cancel();
    await Promise.all(this.#passes.map(({ running }) => running));
  }

  /** Reports damaged files that have been replaced. Called during housekeeping. */
  update(): void {
    if (this.#scrubber?.hasDamage !== true) return;
    for (const { what, path } of this.#scrubber.takeReplaced())
      this.#node.onEvent({ kind: "repaired", what, why: `${path} was damaged, and is replaced` });
    if (this.#scrubber.hasDamage) this.#scheduleWake();
  }

  #scheduleWake(): void {
    if (this.#isStopped) return;
    this.#wakeTimer ??= this.#node.clock.setTimer(PAUSE_MS, () => {
      this.#wakeTimer = null;
      this.#node.wake();
    });
  }

  #schedule(pass: Pass, delayMs: number, chunks: number): void {
    if (this.#isStopped) return;
    const { clock, fail } = this.#node;
    pass.timer = clock.setTimer(delayMs, () => {
      const restMs = Math.max(MIN_REST_MS, REST_FACTOR * chunks * pass.pauseMs);
      pass.running = pass.step().then(
        (isOver) => {
          if (this.#scrubber?.hasDamage === true) this.#scheduleWake();
          return isOver ? this.#schedule(pass, restMs, 0) : this.#schedule(pass, pass.pauseMs, chunks + 1);
        },
        (error: unknown) => (isDiskFull(error) ? this.#schedule(pass, RETRY_MS, chunks) : fail(error)),
      );
    });
  }
}
