/**
 * Maintains the segments in the background: writes them to disk, frees compacted versions, and garbage-collects
 * segments that hold mostly obsolete values. This work never changes the store's contents, so each member does it at
 * its own pace.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { ColdValueError } from "../../kv/cold-values.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";
import { SlowReaderEvictor } from "./pin-limit.ts";

/** The pause between two garbage-collected chunks, which limits collection to 128 MB/s. */
const DELAY_BETWEEN_SEGMENT_GC_STEPS_MS = 2;
/** The retry delay after a write fails on a full disk. */
const DISK_FULL_RETRY_MS = 500;
/**
 * Writeback of a segment file starts when its dirty data reaches this multiple of the write buffer size
 * (`tuning.chunkBytes`). A larger backlog of dirty pages could delay the log's fsync.
 */
const WRITEBACK_THRESHOLD_IN_WRITE_BUFFERS = 1.5;
/**
 * Write buffers pile up while an earlier segment write is running. If applying fills more than this many, and more than
 * this many log windows, the node applies no more entries until that write ends.
 */
const MAX_BUFFERS_FILLED_DURING_WRITE = 16;
const MAX_LOG_WINDOWS_APPLIED_DURING_WRITE = 4;

export class StoreMaintenance {
  readonly slowReaderEvictor: SlowReaderEvictor;
  readonly #node: NodeContext;
  /** The segments of replaced stores, kept until their last readers finish. */
  #replacedStoreSegments: SegmentSet[] = [];
  /** The segments of the store that a standby is building from a full copy of its source. */
  #segmentsOfStoreBeingLoaded: SegmentSet | null = null;
  #segmentWriteInProgress: Promise<void> | null = null;
  /** The size of the store's segments when the current segment write began. */
  #segmentBytesBeforeWrite = 0;
  #dirtyPageFlushInProgress: Promise<void> | null = null;
  /** While set, `#writeRetryTimer` suspends segment writes, and `#gcPauseTimer` suspends garbage collection. */
  #writeRetryTimer: Timer | null = null;
  #gcPauseTimer: Timer | null = null;
  #isGcAwaitingFetch = false;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    this.slowReaderEvictor = new SlowReaderEvictor(node);
  }

  /**
   * Runs one step of background work: frees compacted versions, collects garbage, and writes segments.
   *
   * This must run at the start of a turn. A write's response can include old key versions, such as `prev_kv`, which
   * this method might free. By the start of the next turn, the request's handler has read or pinned them.
   *
   * `owesCheckpoint` means that garbage-collected segments cannot be deleted until the next checkpoint. If disk space
   * is low, garbage collection waits for that checkpoint.
   */
  runStep(owesCheckpoint: boolean = false): void {
    const { machine, clock, wake, diskSpace, fail, metrics } = this.#node;
    const { store } = machine;
    const isWriting = this.#segmentWriteInProgress !== null || this.#writeRetryTimer !== null;
    try {
      const startMs = clock.nowMs();
      const lacksSpace = diskSpace.isFull || (diskSpace.isLowOnSpace && owesCheckpoint);
      const isGcPaused = this.#gcPauseTimer !== null || this.#isGcAwaitingFetch;
      const done = store.spaceReclaimer.reclaimStep(!isWriting && !isGcPaused && !lacksSpace);
      if (done === "freed") {
        metrics?.recordCompactionStep(clock.nowMs() - startMs);
        wake();
      } else metrics?.recordCompactionEnd();
      if (done === "recorded") wake();
      const { coldValueOfGc } = store.segments;
      if (done === "collected" && coldValueOfGc !== null) this.#fetchForGc(coldValueOfGc);
      else if (done === "collected") {
        this.#gcPauseTimer = clock.setTimer(DELAY_BETWEEN_SEGMENT_GC_STEPS_MS, () => {
          this.#gcPauseTimer = null;
          wake();
        });
      }
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      return fail(error);
    }
    this.slowReaderEvictor.evictReadersIfNearSpaceLimit();
    this.#trackStoreBeingLoaded();
    if (isWriting) return;
    const segments = store.segments.hasPendingIo
      ? store.segments
      : this.#segmentsOfStoreBeingLoaded?.hasPendingIo
        ? this.#segmentsOfStoreBeingLoaded
        : this.#replacedStoreSegments.find((each) => each.hasPendingIo);
    if (segments !== undefined) this.#segmentWriteInProgress = this.#writeSegmentsToDisk(segments);
  }

  #fetchForGc(value: ColdValueError): void {
    this.#isGcAwaitingFetch = true;
    value.startFetch(
      () => !this.#isStopped,
      () => {
        this.#isGcAwaitingFetch = false;
        if (!this.#isStopped) this.#node.wake();
      },
    );
  }

  /**
   * Whether the node must stop applying entries until segment writes catch up. Unwritten values would otherwise pile up
   * in memory, in the store or in a standby's full copy of its source.
   */
  get mustPauseApplying(): boolean {
    if (this.#hasBufferedTooManyValues) return true;
    return (
      this.#node.machine.storeBeingCopiedFromSource?.segments.hasPendingIo === true &&
      (this.#segmentWriteInProgress !== null || this.#writeRetryTimer !== null)
    );
  }

  /**
   * Whether applying must wait for the running segment write (see MAX_BUFFERS_FILLED_DURING_WRITE).
   *
   * This is false between the retries of a write that failed on a full disk, because applying later entries may free
   * space.
   */
  get #hasBufferedTooManyValues(): boolean {
    if (this.#segmentWriteInProgress === null) return false;
    const { totalBytes, tuning } = this.#node.machine.store.segments;
    const maxBytes = Math.max(
      MAX_BUFFERS_FILLED_DURING_WRITE * tuning.chunkBytes,
      MAX_LOG_WINDOWS_APPLIED_DURING_WRITE * (this.#node.raftOptions.windowBytes ?? 0),
    );
    return totalBytes - this.#segmentBytesBeforeWrite > maxBytes;
  }

  /** Called before the store is replaced. Marks its segments for release once their last readers have finished. */
  releaseStoreAfterLastReader(): void {
    if (this.#segmentsOfStoreBeingLoaded === this.#node.machine.store.segments)
      this.#segmentsOfStoreBeingLoaded = null;
    this.#releaseSegmentsAfterLastReader(this.#node.machine.store.segments);
    this.slowReaderEvictor.trackReplacedStore();
  }

  #releaseSegmentsAfterLastReader(segments: SegmentSet): void {
    segments.markAllForClosing();
    if (segments.hasSegmentsAwaitingClose) this.#replacedStoreSegments.push(segments);
  }

  /**
   * Tracks the new store that a standby builds from a full copy of its source cluster. Releases that store's segments
   * if the state machine rejected the copy, or installed a snapshot instead.
   */
  #trackStoreBeingLoaded(): void {
    const { store, storeBeingCopiedFromSource } = this.#node.machine;
    const next = storeBeingCopiedFromSource?.segments ?? null;
    if (
      this.#segmentsOfStoreBeingLoaded !== null &&
      this.#segmentsOfStoreBeingLoaded !== next &&
      this.#segmentsOfStoreBeingLoaded !== store.segments
    )
      this.#releaseSegmentsAfterLastReader(this.#segmentsOfStoreBeingLoaded);
    this.#segmentsOfStoreBeingLoaded = next;
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.slowReaderEvictor.stop();
    for (const timer of [this.#writeRetryTimer, this.#gcPauseTimer]) timer?.cancel();
    await this.#segmentWriteInProgress;
    await this.#dirtyPageFlushInProgress;
  }

  async #writeSegmentsToDisk(segments: SegmentSet): Promise<void> {
    const { storage, clock, wake, machine } = this.#node;
    this.#segmentBytesBeforeWrite = machine.store.segments.totalBytes;
    try {
      await storage.writeBufferedSegmentData(segments);
      if (!this.#isStopped) this.#dirtyPageFlushInProgress ??= this.#flushDirtyPages(segments);
    } catch (error) {
      // The unwritten values stay in memory. Few more can accumulate, because the full disk also blocks log appends.
      if (this.#failNodeUnlessRetryable(error))
        this.#writeRetryTimer = clock.setTimer(DISK_FULL_RETRY_MS, () => {
          this.#writeRetryTimer = null;
          if (this.#segmentsOfStoreBeingLoaded !== null) wake();
        });
    }
    this.#replacedStoreSegments = this.#replacedStoreSegments.filter(
      ({ hasSegmentsAwaitingClose }) => hasSegmentsAwaitingClose,
    );
    if (this.#hasBufferedTooManyValues) wake();
    this.#segmentWriteInProgress = null;
    if (
      this.#gcPauseTimer === null &&
      this.#writeRetryTimer === null &&
      (segments.hasPendingIo || this.#segmentsOfStoreBeingLoaded !== null)
    )
      wake();
  }

  async #flushDirtyPages({ tuning }: SegmentSet): Promise<void> {
    const { storage, fail } = this.#node;
    await storage
      .flushDirtySegmentPages(WRITEBACK_THRESHOLD_IN_WRITE_BUFFERS * tuning.chunkBytes)
      .catch(fail);
    this.#dirtyPageFlushInProgress = null;
  }

  /**
   * Returns whether to retry a failed write. Stops the node unless the error is "diskFull", which also covers a lack of
   * file descriptors.
   */
  #failNodeUnlessRetryable(error: unknown): boolean {
    if (error instanceof RaftKvError && error.code === "diskFull") return !this.#isStopped;
    this.#node.fail(error);
    return false;
  }
}
