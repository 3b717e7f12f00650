/**
 * The background work on the value segments: it writes them to their files, frees what is compacted, and collects segments that are
 * mostly dead. None of it changes what the store contains, so each member does it at its own pace.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";
import { PinLimit } from "./pin-limit.ts";

/** The pause between two garbage-collected chunks, which limits collection to 128 MB/s. */
const COLLECT_PAUSE_MS = 2;
/** The retry delay after a write fails on a full disk. */
const RETRY_MS = 500;
/** Start writeback after this many new chunks, because a backlog of dirty pages can delay the log's fsync. */
const WRITE_BACK_CHUNKS = 1.5;
/**
 * A put with `ignore_value` copies the key's old value into memory. To bound that memory, applying pauses once this
 * many chunks have been copied while one segment write is in progress.
 */
const MAX_COPIED_CHUNKS = 16;

export class StoreMaintenance {
  readonly pinLimit: PinLimit;
  readonly #node: NodeContext;
  /** The segments of replaced stores, kept until their last readers finish. */
  #retired: SegmentSet[] = [];
  /** The segments of the store that a standby is building from a full copy of its source. */
  #fullCopySegments: SegmentSet | null = null;
  #segmentWrite: Promise<void> | null = null;
  /** The value of the store's `copiedBytes` counter when the current segment write began. */
  #copiedBeforeSpill = 0;
  #writingBack: Promise<void> | null = null;
  /** While set, `#retry` suspends segment writes, and `#pause` suspends garbage collection. */
  #retry: Timer | null = null;
  #pause: Timer | null = null;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    this.pinLimit = new PinLimit(node);
  }

  /**
   * Runs one step of freeing, garbage collection and segment writing. It runs at the start of a turn, because the
   * previous turn's results have been read or pinned by then.
   *
   * `owesCheckpoint` means that garbage-collected segments cannot be deleted until the next checkpoint. If disk space
   * is low, garbage collection pauses until then.
   */
  update(owesCheckpoint: boolean = false): void {
    const { machine, clock, wake, diskSpace, fail, meter } = this.#node;
    const { store } = machine;
    const isWriting = this.#segmentWrite !== null || this.#retry !== null;
    try {
      const startMs = clock.nowMs();
      const lacksSpace = diskSpace.isFull || (diskSpace.isTight && owesCheckpoint);
      const done = store.reclaimer.reclaimStep(!isWriting && this.#pause === null && !lacksSpace);
      if (done === "freed") {
        meter?.freed(clock.nowMs() - startMs);
        wake();
      } else meter?.freedAll();
      if (done === "recorded") wake();
      if (done === "collected") {
        this.#pause = clock.setTimer(COLLECT_PAUSE_MS, () => {
          this.#pause = null;
          wake();
        });
      }
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      return fail(error);
    }
    this.pinLimit.update();
    this.#followNextStore();
    if (isWriting) return;
    const segments = store.segments.needsStorage
      ? store.segments
      : this.#fullCopySegments?.needsStorage
        ? this.#fullCopySegments
        : this.#retired.find((each) => each.needsStorage);
    if (segments !== undefined) this.#segmentWrite = this.#spill(segments);
  }

  /**
   * Whether applying entries must wait for segment writes. Otherwise a standby's full copy, or values copied by
   * `ignore_value` puts, would pile up in memory.
   */
  get isBehind(): boolean {
    if (this.#hasManyCopies) return true;
    return (
      this.#node.machine.nextStore?.segments.needsStorage === true &&
      (this.#segmentWrite !== null || this.#retry !== null)
    );
  }

  /**
   * Whether the values that `ignore_value` puts have copied in memory exceed MAX_COPIED_CHUNKS, so that applying must
   * pause. It is false while a write waits to be retried on a full disk, because applying later entries may free space.
   */
  get #hasManyCopies(): boolean {
    if (this.#segmentWrite === null) return false;
    const { counts, segments } = this.#node.machine.store;
    return counts.copiedBytes - this.#copiedBeforeSpill > MAX_COPIED_CHUNKS * segments.tuning.chunkBytes;
  }

  /** Retires the current store's segments and pins, before the store is replaced. */
  retire(): void {
    if (this.#fullCopySegments === this.#node.machine.store.segments) this.#fullCopySegments = null;
    this.#retireSegments(this.#node.machine.store.segments);
    this.pinLimit.retire();
  }

  #retireSegments(segments: SegmentSet): void {
    segments.retireAll();
    if (segments.hasRetired) this.#retired.push(segments);
  }

  /**
   * Tracks the store that a standby builds from a full copy. Releases its segments if the copy was refused, or
   * superseded by a snapshot.
   */
  #followNextStore(): void {
    const { store, nextStore } = this.#node.machine;
    const next = nextStore?.segments ?? null;
    if (
      this.#fullCopySegments !== null &&
      this.#fullCopySegments !== next &&
      this.#fullCopySegments !== store.segments
    )
      this.#retireSegments(this.#fullCopySegments);
    this.#fullCopySegments = next;
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.pinLimit.stop();
    for (const timer of [this.#retry, this.#pause]) timer?.cancel();
    await this.#segmentWrite;
    await this.#writingBack;
  }

  async #spill(segments: SegmentSet): Promise<void> {
    const { storage, clock, wake, machine } = this.#node;
    this.#copiedBeforeSpill = machine.store.counts.copiedBytes;
    try {
      await storage.spill(segments);
      if (!this.#isStopped) this.#writingBack ??= this.#writeBack(segments);
    } catch (error) {
      // The unwritten values stay in memory. Few more can accumulate, because the full disk also blocks appends to the
      // log.
      if (this.#isTemporary(error))
        this.#retry = clock.setTimer(RETRY_MS, () => {
          this.#retry = null;
          if (this.#fullCopySegments !== null) wake();
        });
    }
    this.#retired = this.#retired.filter(({ hasRetired }) => hasRetired);
    if (this.#hasManyCopies) wake();
    this.#segmentWrite = null;
    if (
      this.#pause === null &&
      this.#retry === null &&
      (segments.needsStorage || this.#fullCopySegments !== null)
    )
      wake();
  }

  async #writeBack({ tuning }: SegmentSet): Promise<void> {
    const { storage, fail } = this.#node;
    await storage.writeBack(WRITE_BACK_CHUNKS * tuning.chunkBytes).catch(fail);
    this.#writingBack = null;
  }

  /** Returns whether to retry a failed write. Stops the node unless the cause is a lack of disk space or file descriptors. */
  #isTemporary(error: unknown): boolean {
    if (error instanceof RaftKvError && error.code === "diskFull") return !this.#isStopped;
    this.#node.fail(error);
    return false;
  }
}
