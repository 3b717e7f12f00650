/**
 * Runs the background check of all files except segments (storage/file-scrubber.ts), and reports their repairs. The snapshot taker
 * replaces most damaged files with a checkpoint. The member votes and serves meanwhile, because its state in memory is intact.
 */
import { isDiskFull } from "../../../base/errors.ts";
import type { FileScrubber } from "../../storage/file-scrubber.ts";
import type { Timer } from "../clock.ts";
import type { NodeContext } from "../node-parts.ts";

/** Between two pieces that are checked: at most 4 MB/s. */
const PAUSE_MS = 250;
/** Between two passes: this long, or so many times as long as the last one took. */
const MIN_REST_MS = 10_000;
const REST_FACTOR = 5;

export class FileMender {
  readonly #node: NodeContext;
  readonly #scrubber: FileScrubber | undefined;
  #nextStep: Timer | null = null;
  #step: Promise<void> | null = null;
  /** Set while a damaged file waits for a checkpoint: a member without peers has no other turns. */
  #reminder: Timer | null = null;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    this.#scrubber = node.storage.fileScrubber;
    if (this.#scrubber === undefined) return;
    this.#scrubber.onDamage = ({ path }) => {
      node.onEvent({ kind: "fileDamaged", path });
      this.#remind();
    };
  }

  start(): void {
    this.#plan(MIN_REST_MS, 0);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#nextStep?.cancel();
    this.#reminder?.cancel();
    await this.#step;
  }

  /** Called in every turn. */
  update(): void {
    if (this.#scrubber?.hasDamage !== true) return;
    for (const { what, path } of this.#scrubber.takeReplaced())
      this.#node.onEvent({ kind: "repaired", what, why: `${path} was damaged, and is replaced` });
    if (this.#scrubber.hasDamage) this.#remind();
  }

  #remind(): void {
    if (this.#isStopped) return;
    this.#reminder ??= this.#node.clock.setTimer(PAUSE_MS, () => {
      this.#reminder = null;
      this.#node.wake();
    });
  }

  #plan(delayMs: number, pieces: number): void {
    const scrubber = this.#scrubber;
    if (this.#isStopped || scrubber === undefined) return;
    const { clock, fail } = this.#node;
    this.#nextStep = clock.setTimer(delayMs, () => {
      const restMs = Math.max(MIN_REST_MS, REST_FACTOR * pieces * PAUSE_MS);
      this.#step = scrubber.step().then(
        (isOver) => {
          if (scrubber.hasDamage) this.#remind();
          return isOver ? this.#plan(restMs, 0) : this.#plan(PAUSE_MS, pieces + 1);
        },
        (error: unknown) => (isDiskFull(error) ? this.#plan(restMs, 0) : fail(error)),
      );
    });
  }
}
