import { assert } from "../../base/assert.ts";
import type { LogWrite, PendingDiskWrites } from "./batch.ts";
import type { Entry, LogIndex } from "./entry.ts";
import type { HardState } from "./hard-state.ts";
import type { LogPosition } from "./snapshot-position.ts";

/** The last log index that will be durable once the batch of disk writes numbered `writeSequence` is synced. */
interface UnsyncedLogEnd {
  readonly writeSequence: number;
  lastIndex: LogIndex;
}

/**
 * Tracks which parts of the hard state and the log are durable. Disk writes are collected into batches.
 * `takePendingWrites` gives each batch a sequence number and hands it to the driver. Batches become durable in sequence
 * order.
 */
export class DurabilityTracker {
  /** The writes collected for the next group commit. */
  #pendingHardState: HardState | null = null;
  #pendingWrites: LogWrite[] = [];
  /** The entries of the last append in `#pendingWrites`. Consecutive appends are merged into this array. */
  #entriesOfLastPendingAppend: Entry[] = [];
  #submittedWriteSequence = 0;
  #persistedWriteSequence = 0;
  /** The sequence number of the batch of disk writes that contains the latest hard state. */
  #lastHardStateWriteSequence = 0;
  #durableIndex: LogIndex;
  /** The last log index of each batch of appends that is not synced yet, oldest first. */
  #logEndsOfUnsyncedBatches: UnsyncedLogEnd[] = [];

  /** `durableIndex` is the end of the recovered log. */
  constructor(durableIndex: LogIndex) {
    this.#durableIndex = durableIndex;
  }

  /** The highest index up to which the log on disk matches the log in memory. */
  get durableIndex(): LogIndex {
    return this.#durableIndex;
  }

  get hardStateIsDurable(): boolean {
    return this.isPersisted(this.#lastHardStateWriteSequence);
  }

  queueHardStateWrite(hardState: HardState): void {
    this.#pendingHardState = hardState;
    this.#lastHardStateWriteSequence = this.#nextWriteSequence;
  }

  queueAppend(entries: readonly Entry[]): void {
    if (this.#pendingWrites.at(-1)?.kind === "append")
      for (const entry of entries) this.#entriesOfLastPendingAppend.push(entry);
    else
      this.#pendingWrites.push({
        kind: "append",
        entries: (this.#entriesOfLastPendingAppend = entries.slice()),
      });
    this.#recordLogEnd(entries.at(-1)?.index ?? 0);
  }

  queueTruncation(from: LogIndex): void {
    this.#pendingWrites.push({ kind: "truncate", from });
    this.#invalidateDurabilityFrom(from);
  }

  queueCompaction(snapshot: LogPosition, through: LogIndex): void {
    this.#pendingWrites.push({ kind: "compact", snapshot, through });
  }

  /**
   * Queues a write that replaces the log with a snapshot. Entries up to `commitIndex` are part of the snapshot, so
   * their durability is unaffected. Later entries may conflict with the snapshot, so they no longer count as durable.
   */
  queueSnapshotInstall(snapshot: LogPosition, commitIndex: LogIndex): void {
    this.#pendingWrites.push({ kind: "install", snapshot });
    this.#invalidateDurabilityFrom(commitIndex + 1);
    this.#recordLogEnd(snapshot.index);
  }

  /** The sequence number of the pending batch of writes, which the driver has not taken yet. */
  get #nextWriteSequence(): number {
    return this.#submittedWriteSequence + 1;
  }

  /** Records that the log will be durable up to `lastIndex` once the pending batch of writes is synced. */
  #recordLogEnd(lastIndex: LogIndex): void {
    const mark = this.#logEndsOfUnsyncedBatches.at(-1);
    if (mark?.writeSequence === this.#nextWriteSequence) mark.lastIndex = lastIndex;
    else this.#logEndsOfUnsyncedBatches.push({ writeSequence: this.#nextWriteSequence, lastIndex });
  }

  /**
   * Marks the entries from index `from` on as not durable, because they are being replaced. Suppose that a new leader
   * replaces entries 5 to 7 while their fsync is running. When that fsync finishes, the new entries 5 to 7 must not
   * count as durable.
   */
  #invalidateDurabilityFrom(from: LogIndex): void {
    this.#durableIndex = Math.min(this.#durableIndex, from - 1);
    for (const mark of this.#logEndsOfUnsyncedBatches) mark.lastIndex = Math.min(mark.lastIndex, from - 1);
  }

  /**
   * Returns the sequence number of the write batch to wait for. Once it is synced, the hard state is durable, and so is
   * the log up to `index`.
   */
  sequenceOfWriteCovering(index: LogIndex): number {
    if (index <= this.#durableIndex) return this.#lastHardStateWriteSequence;
    const mark = this.#logEndsOfUnsyncedBatches.find(({ lastIndex }) => lastIndex >= index);
    assert(mark !== undefined, `entry ${index} was never written`);
    return Math.max(this.#lastHardStateWriteSequence, mark.writeSequence);
  }

  isPersisted(sequence: number): boolean {
    return sequence <= this.#persistedWriteSequence;
  }

  /** If the only pending disk write is an append, the index of its first entry. Otherwise null. */
  get firstIndexIfOnlyAppendPending(): LogIndex | null {
    const isOnlyAppend =
      this.#pendingHardState === null &&
      this.#pendingWrites.length === 1 &&
      this.#pendingWrites[0]?.kind === "append";
    return isOnlyAppend ? (this.#entriesOfLastPendingAppend[0]?.index ?? null) : null;
  }

  /** Returns the disk writes collected since the last call, or null if there are none. */
  takePendingWrites(): (PendingDiskWrites & { readonly sequence: number }) | null {
    const hardState = this.#pendingHardState;
    const writes = this.#pendingWrites;
    if (hardState === null && writes.length === 0) return null;
    this.#pendingHardState = null;
    this.#pendingWrites = [];
    this.#submittedWriteSequence += 1;
    return { sequence: this.#submittedWriteSequence, hardState, writes };
  }

  /** Records that all batches of disk writes up to number `sequence` are durable. */
  markPersisted(sequence: number): void {
    assert(sequence <= this.#submittedWriteSequence, `group ${sequence} was never taken`);
    assert(sequence > this.#persistedWriteSequence, `group ${sequence} was persisted before`);
    this.#persistedWriteSequence = sequence;
    while (
      this.#logEndsOfUnsyncedBatches[0] !== undefined &&
      this.#logEndsOfUnsyncedBatches[0].writeSequence <= sequence
    ) {
      this.#durableIndex = Math.max(this.#durableIndex, this.#logEndsOfUnsyncedBatches[0].lastIndex);
      this.#logEndsOfUnsyncedBatches.shift();
    }
  }
}
