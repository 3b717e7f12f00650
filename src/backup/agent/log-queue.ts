/** Queues the log entries read from the members, and uploads them to the archive. */
import { decodeForApplying } from "../../engine/kv/commands/command-codec.ts";
import { entryByteLength, type Entry, type LogIndex } from "../../engine/raft/entry.ts";
import { MAX_LOG_OBJECT_BYTES, writeLog } from "../archive/archive-objects.ts";
import { timesForLogObjectName, timeOfEntry } from "../archive/times.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import type { FailureLog } from "./failure-log.ts";
import type { ConditionVariable } from "./condition.ts";
import type { HistoryName, ObjectLineage } from "../archive/layout.ts";
import { changesUserData } from "../../engine/kv/commands/declarations.ts";

/** The memory limit of the queue. When it is reached, reading pauses and the members retain the log. */
const MAX_QUEUED_BYTES = 16 * 1024 * 1024;
const TARGET_OBJECT_BYTES = MAX_LOG_OBJECT_BYTES / 4;
/** Internal log entries, unlike user writes, do not trigger an upload until they add up to this size. */
const INTERNAL_ENTRIES_FLUSH_BYTES = 2 * 1024 * 1024;
const ENTRY_OVERHEAD_BYTES = 200;

/**
 * The log entries of one ReadLog reply. `endRevision` and `endTimeMs` describe the state after the last entry; 0 means
 * unknown.
 */
export interface ReceivedLogEntries {
  readonly entries: readonly Entry[];
  readonly endRevision: number;
  readonly endTimeMs: number;
  readonly trace?: ObjectLineage;
}

interface QueuedLogBatch extends ReceivedLogEntries {
  readonly firstIndex: LogIndex;
  readonly bytes: number;
  readonly hasUserWrite: boolean;
}

export class LogQueue {
  /** The index of the next log entry to read from the cluster. */
  nextIndex: LogIndex = 0;
  /** The total size of the uploaded entries, before compression. */
  uploadedBytes = 0;
  /** Whether log uploads are paused until a base snapshot is stored, because the archive's disk is full. */
  awaitsBase = false;
  /**
   * Whether log uploads are paused because the archive's volume was replaced. They resume when the volume with the base
   * snapshot is mounted again.
   */
  awaitsVolume = false;
  isUploading = false;
  readonly #condition: ConditionVariable;
  readonly #uploadIntervalMs: number;
  #batches: QueuedLogBatch[] = [];
  #queuedBytes = 0;
  #flushThroughIndex: LogIndex = 0;

  constructor(condition: ConditionVariable, intervalMs: number) {
    this.#uploadIntervalMs = intervalMs;
    this.#condition = condition;
  }

  get hasCapacity(): boolean {
    return this.#queuedBytes < MAX_QUEUED_BYTES;
  }

  /** The first entry that is not uploaded yet. */
  get nextUploadIndex(): LogIndex {
    return this.#batches[0]?.firstIndex ?? this.nextIndex;
  }

  /** The log index up to which all user writes are uploaded. Entries of other kinds may still be queued. */
  get uploadedIndex(): LogIndex {
    return (this.#batches.find(({ hasUserWrite }) => hasUserWrite)?.firstIndex ?? this.nextIndex) - 1;
  }

  /** Appends entries, which must begin at `nextIndex`. */
  add(read: ReceivedLogEntries): void {
    const { entries } = read;
    const bytes = entries.reduce((sum, entry) => sum + entryByteLength(entry) + ENTRY_OVERHEAD_BYTES, 0);
    const hasWrite = entries.some(
      ({ payload }) => payload.kind === "command" && changesUserData(decodeForApplying(payload.command)),
    );
    this.#batches.push({ ...read, firstIndex: this.nextIndex, bytes, hasUserWrite: hasWrite });
    this.#queuedBytes += bytes;
    this.nextIndex += entries.length;
    this.#condition.notifyAll();
  }

  /** Drops all queued entries, and sets the index of the next entry to read. */
  continueAt(index: LogIndex): void {
    [this.nextIndex, this.#batches, this.#queuedBytes] = [index, [], 0];
  }

  /** Requests an immediate upload of all entries up to `index`, even if none is a user write. */
  flushThrough(index: LogIndex): void {
    this.#flushThroughIndex = Math.max(this.#flushThroughIndex, index);
    this.#condition.notifyAll();
  }

  /** Uploads queued entries until the backup ends. */
  async keepUploading(store: ObjectStore, history: HistoryName, failures: FailureLog): Promise<void> {
    const condition = this.#condition;
    const isUrgent = (): boolean =>
      this.#queuedBytes >= TARGET_OBJECT_BYTES ||
      (this.#queuedBytes > 0 && this.nextUploadIndex <= this.#flushThroughIndex);
    const isDue = (): boolean =>
      isUrgent() ||
      this.#queuedBytes >= INTERNAL_ENTRIES_FLUSH_BYTES ||
      this.uploadedIndex < this.nextIndex - 1;
    while (
      (await condition.until(() => !this.awaitsBase && !this.awaitsVolume && isDue())) &&
      !condition.hasEnded()
    ) {
      if (this.#batches.length === 0) continue;
      const startMs = condition.clock.nowMs();
      try {
        this.isUploading = true;
        await this.#uploadOne(store, history).finally(() => (this.isUploading = false));
        condition.notifyAll();
        failures.recordSuccess();
        await condition.until(isUrgent, startMs + this.#uploadIntervalMs - condition.clock.nowMs());
      } catch (error) {
        await condition.pause(failures.recordFailure(error));
      }
    }
  }

  async #uploadOne(store: ObjectStore, history: HistoryName): Promise<void> {
    const batches = this.#batchesForNextObject();
    const entries = batches.flatMap((batch) => batch.entries);
    const { endRevision = 0, endTimeMs: knownMs = 0, trace } = batches.at(-1) ?? {};
    await writeLog(store, {
      ...history,
      ...(trace !== undefined && { trace }),
      entries,
      revision: endRevision,
      ...timesForLogObjectName(entries.map(timeOfEntry), endRevision > 0 ? knownMs : 0),
    });
    if (this.#batches[0] !== batches[0]) return;
    this.#batches.splice(0, batches.length);
    const bytes = batches.reduce((sum, batch) => sum + batch.bytes, 0);
    this.#queuedBytes -= bytes;
    this.uploadedBytes += bytes - entries.length * ENTRY_OVERHEAD_BYTES;
  }

  /**
   * Returns the batches to upload as the next log object. If possible, the last batch is one whose revision is known,
   * because the object records the revision at its end.
   */
  #batchesForNextObject(): readonly QueuedLogBatch[] {
    let bytes = 0;
    const fitting = this.#batches.filter(
      (batch) => (bytes += batch.bytes) - batch.bytes < TARGET_OBJECT_BYTES,
    );
    const known = fitting.findLastIndex(({ endRevision }) => endRevision > 0);
    return known < 0 ? fitting : fitting.slice(0, known + 1);
  }
}
