import { assert, requireDefined } from "../../base/assert.ts";
import type { LogWrite, PendingDiskWrites } from "../../engine/raft/batch.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { Entry, LogIndex, Term } from "../../engine/raft/entry.ts";
import type { HardState } from "../../engine/raft/hard-state.ts";
import type { PersistentState } from "../../engine/raft/persistent-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { Random } from "../../base/random.ts";

type WriteBatch = PendingDiskWrites & { readonly sequence: number };

/** A server's disk in a scenario. Batches of writes become durable in order, and only when `flush` is called. */
export class ManuallyFlushedDisk {
  hardState: HardState;
  /** The index and term of the log entry just before `entries[0]`. */
  positionBeforeFirstEntry: LogPosition;
  entries: Entry[];
  snapshot: LogPosition;
  /** The configuration at the snapshot. */
  snapshotConfiguration: Configuration;
  /** The cluster configuration in each snapshot received from a leader, keyed by the snapshot's log index. */
  readonly receivedSnapshotConfigs = new Map<LogIndex, Configuration>();
  /** Whether the disk is full. No write becomes durable meanwhile. */
  isFull = false;
  /** The batches of writes that are not durable yet, oldest first. */
  #pendingBatches: WriteBatch[] = [];

  constructor({ hardState, log, snapshot, configuration }: PersistentState) {
    this.hardState = hardState;
    this.positionBeforeFirstEntry = log.base;
    this.entries = [...log.entries];
    this.snapshot = snapshot;
    this.snapshotConfiguration = configuration;
  }

  get pendingBatchCount(): number {
    return this.#pendingBatches.length;
  }

  /** Whether writes are pending, and the disk has space for them. */
  get canFlush(): boolean {
    return !this.isFull && this.pendingBatchCount > 0;
  }

  get lastIndex(): LogIndex {
    return this.positionBeforeFirstEntry.index + this.entries.length;
  }

  /** What a starting server recovers. */
  get recoveredState(): PersistentState {
    const { hardState, positionBeforeFirstEntry, entries, snapshot, snapshotConfiguration } = this;
    return {
      hardState,
      log: { base: positionBeforeFirstEntry, entries },
      snapshot,
      configuration: snapshotConfiguration,
    };
  }

  /** Returns the entry at `index`, or null. */
  entryAt(index: LogIndex): Entry | null {
    return this.entries[index - this.positionBeforeFirstEntry.index - 1] ?? null;
  }

  /** Returns whether the entry is durable, in the log or as part of the snapshot. */
  hasDurableEntry({ index, term }: { readonly index: LogIndex; readonly term: Term }): boolean {
    return index <= this.snapshot.index || this.entryAt(index)?.term === term;
  }

  write(group: WriteBatch): void {
    const last = this.#pendingBatches.at(-1)?.sequence;
    assert(last === undefined || group.sequence === last + 1, `group ${group.sequence} after ${last}`);
    this.#pendingBatches.push(group);
  }

  /** Makes the `count` oldest write batches durable, and returns the sequence number of the last one. */
  flush(count: number): number {
    const done = this.#pendingBatches.splice(0, count);
    for (const step of done.flatMap((group) => this.#atomicStepsOfBatch(group))) step();
    return requireDefined(done.at(-1), "a pending group").sequence;
  }

  /**
   * Drops the pending writes. With `random`, a random prefix of them becomes durable first, which may end in the middle
   * of a batch.
   */
  crash(random?: Random): void {
    const steps = this.#pendingBatches.flatMap((group) => this.#atomicStepsOfBatch(group));
    for (const step of steps.slice(0, random?.int(0, steps.length) ?? 0)) step();
    this.#pendingBatches = [];
    // If the crash came between saving a received snapshot and resetting the log, reset the log now, as a real start
    // would.
    if (!this.#logReachesSnapshot) this.#reset(this.snapshot);
  }

  /** Replaces the disk by an empty one with this hard state and configuration. */
  replaceWithEmpty(hardState: HardState, configuration: Configuration): void {
    this.hardState = hardState;
    this.snapshotConfiguration = configuration;
    this.snapshot = LOG_ORIGIN;
    this.#reset(LOG_ORIGIN);
    this.#pendingBatches = [];
    this.isFull = false;
  }

  get #logReachesSnapshot(): boolean {
    const { index, term } = this.snapshot;
    return index === this.positionBeforeFirstEntry.index || this.entryAt(index)?.term === term;
  }

  /** Returns the steps of a write batch in the order that batch.ts requires: the hard state, then the log. */
  #atomicStepsOfBatch({ hardState, writes }: WriteBatch): readonly (() => void)[] {
    const steps = writes.flatMap((write) => this.#atomicStepsOfWrite(write));
    return hardState === null ? steps : [() => void (this.hardState = hardState), ...steps];
  }

  #atomicStepsOfWrite(write: LogWrite): readonly (() => void)[] {
    switch (write.kind) {
      case "append":
        return write.entries.map((entry) => () => this.#append(entry));
      case "truncate":
        return [() => this.#truncate(write.from)];
      case "compact":
        return [
          () => this.#saveSnapshot(write.snapshot, this.#configurationAt(write.snapshot.index)),
          () => this.#compact(write.through),
        ];
      case "install":
        return [
          () => this.#saveSnapshot(write.snapshot, this.#receivedSnapshotConfigAt(write.snapshot.index)),
          () => this.#reset(write.snapshot),
        ];
    }
  }

  #append(entry: Entry): void {
    const expected = this.lastIndex + 1;
    assert(entry.index === expected, `entry ${entry.index} is written where ${expected} belongs`);
    this.entries.push(entry);
  }

  #truncate(from: LogIndex): void {
    assert(
      from > this.positionBeforeFirstEntry.index && from <= this.lastIndex,
      `truncates ${from} of ${this.lastIndex}`,
    );
    this.entries.length = from - this.positionBeforeFirstEntry.index - 1;
  }

  #configurationAt(index: LogIndex): Configuration {
    const changes = this.entries.filter((entry) => entry.index > this.snapshot.index && entry.index <= index);
    const payload = changes.findLast((entry) => entry.payload.kind === "configuration")?.payload;
    return payload?.kind === "configuration" ? payload.configuration : this.snapshotConfiguration;
  }

  #receivedSnapshotConfigAt(index: LogIndex): Configuration {
    return requireDefined(
      this.receivedSnapshotConfigs.get(index),
      `a snapshot at ${index} that was sent here`,
    );
  }

  #saveSnapshot(snapshot: LogPosition, configuration: Configuration): void {
    assert(snapshot.index > this.snapshot.index, `snapshot ${snapshot.index} after ${this.snapshot.index}`);
    this.snapshot = snapshot;
    this.snapshotConfiguration = configuration;
  }

  #compact(through: LogIndex): void {
    assert(this.#logReachesSnapshot, `the log does not hold the snapshot at ${this.snapshot.index}`);
    assert(
      through <= this.snapshot.index,
      `a gap: ${through} goes, the snapshot is at ${this.snapshot.index}`,
    );
    const last = this.entryAt(through);
    if (last === null) return;
    this.entries = this.entries.filter(({ index }) => index > through);
    this.positionBeforeFirstEntry = { index: through, term: last.term };
  }

  #reset(base: LogPosition): void {
    this.positionBeforeFirstEntry = base;
    this.entries = [];
  }
}
