import type { RangeWatch } from "../../../engine/watch/range-watch.ts";
import type { SlotSize } from "../../../net/grpc/gate.ts";
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";

/** A watch that is at most this many changes behind is small work. */
const MAX_CHANGES_FOR_SMALL_SLOT = 1024;
const SMALL_SLOT: SlotSize = { keptBytes: 32 * 1024, chunkBytes: 32 * 1024 };
const LARGE_SLOT: SlotSize = { keptBytes: 512 * 1024, chunkBytes: 512 * 1024 };

/** A change stands in two lists until it is sent: in the batch, and in a chunk of the batch. */
const KEPT_BYTES_PER_CHANGE = 48;

/** The size of a batch for a client whose flow-control window is nearly closed. */
const MIN_BATCH_BYTES = 16 * 1024;

/** One step of a watch that is behind. */
interface CatchUpStep {
  readonly watch: RangeWatch;
  readonly run: () => void;
}

/**
 * Passes the watches of one call through the gate while they read the history. They take turns, and each batch has a slot
 * until it has been sent. Between two slots, a watch holds only its revision.
 */
export class CatchUpQueue {
  readonly #call: ServerCall;
  readonly #whenDrained: (job: () => void) => void;
  readonly #waitingSteps: CatchUpStep[] = [];
  /** The watch whose batch is being read. */
  #reader: RangeWatch | null = null;
  #isBusy = false;

  /** `whenDrained` runs a job in a later turn, when everything that was sent before has left. */
  constructor(call: ServerCall, whenDrained: (job: () => void) => void) {
    this.#call = call;
    this.#whenDrained = whenDrained;
  }

  /** A batch that fits the client's window leaves at once. A client that then stops reading holds almost no memory. */
  get maxBatchBytes(): number {
    return Math.max(MIN_BATCH_BYTES, this.#call.memory.sendWindowBytes);
  }

  add(watch: RangeWatch, run: () => void): void {
    if (watch === this.#reader && watch.isReadingBatch)
      return this.#whenDrained(() => this.#runStep({ watch, run }));
    this.#waitingSteps.push({ watch, run });
    if (this.#isBusy) return;
    this.#isBusy = true;
    this.#whenDrained(() => this.#beginNextBatch());
  }

  #beginNextBatch(): void {
    const { memory } = this.#call;
    memory.leaveGate();
    const step = this.#waitingSteps.shift();
    this.#isBusy = step !== undefined;
    if (step === undefined) return;
    this.#reader = step.watch;
    const size = step.watch.changesBehind > MAX_CHANGES_FOR_SMALL_SLOT ? LARGE_SLOT : SMALL_SLOT;
    if (memory.tryEnterGate(size)) this.#runStep(step);
    else void memory.whenInsideGate().then(() => this.#whenDrained(() => this.#runStep(step)));
  }

  #runStep({ watch, run }: CatchUpStep): void {
    run();
    if (watch.isReadingBatch) return;
    this.#reader = null;
    this.#call.memory.keepInsideGate(KEPT_BYTES_PER_CHANGE * watch.lastBatchLength);
    this.#whenDrained(() => this.#beginNextBatch());
  }
}
