/**
 * Lists the store's puts and deletions, oldest first, until a compaction frees them. Each change is held as the id of
 * the key version that it created.
 */
import { binarySearchFirst } from "../../../base/bisect.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import { StoredVersion, type StoreTables } from "./stored-version.ts";
import {
  PREVIOUS_VERSION_ID_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  CHANGE_NUMBER_COLUMN,
  type VersionId,
} from "./version-table.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

/** The sequence number of a put or deletion in the history, counted since the store was loaded. */
export type ChangeNumber = number;

export class ChangeHistory {
  readonly #tables: StoreTables;
  readonly #pages: Uint32Array[] = [];
  /** The position in the history that `#pages[0][0]` holds. */
  #changeNumberOfFirstSlot: ChangeNumber = 0;
  #start: ChangeNumber = 0;
  #end: ChangeNumber = 0;
  /** The size on disk of the replaced key versions and tombstones that are not yet freed. The store updates it. */
  retainedBytes = 0;

  constructor(tables: StoreTables) {
    this.#tables = tables;
  }

  get start(): ChangeNumber {
    return this.#start;
  }

  get end(): ChangeNumber {
    return this.#end;
  }

  get length(): number {
    return this.#end - this.#start;
  }

  add(id: VersionId): void {
    const at = this.#end++ - this.#changeNumberOfFirstSlot;
    if (at === this.#pages.length * ALGORITHM_THRESHOLDS.historyArrayChanges)
      this.#pages.push(new Uint32Array(ALGORITHM_THRESHOLDS.historyArrayChanges));
    (this.#pages[this.#pages.length - 1] as Uint32Array)[at % ALGORITHM_THRESHOLDS.historyArrayChanges] = id;
  }

  dropOldest(): void {
    this.#start += 1;
    if (this.#start - this.#changeNumberOfFirstSlot < ALGORITHM_THRESHOLDS.historyArrayChanges) return;
    this.#pages.shift();
    this.#changeNumberOfFirstSlot = this.#start;
  }

  versionIdOf(change: ChangeNumber): VersionId {
    const at = change - this.#changeNumberOfFirstSlot;
    const { historyArrayChanges } = ALGORITHM_THRESHOLDS;
    const page = Math.floor(at / historyArrayChanges);
    return (this.#pages[page] as Uint32Array)[at - page * historyArrayChanges] as VersionId;
  }

  /** Returns the position in the history at which this key version was added. */
  changeNumberOf(id: VersionId): ChangeNumber {
    // The version table stores only the low 32 bits of the change number, so restore the high bits from `#start`.
    return this.#start + ((this.#tables.versions.get(id, CHANGE_NUMBER_COLUMN) - this.#start) >>> 0);
  }

  revisionOf(change: ChangeNumber): Revision {
    return this.#tables.versions.getFloat64(this.versionIdOf(change), MOD_REVISION_COLUMN);
  }

  /** Returns the revision of the change at offset `count` from the oldest one, or null if the history is shorter. */
  revisionOfNthOldestChange(count: number): Revision | null {
    return count < this.length ? this.revisionOf(this.#start + count) : null;
  }

  /** Returns the first change at or after `revision`, or `end` if there is none. */
  firstChangeSince(revision: Revision): ChangeNumber {
    if (this.#end === this.#start || this.revisionOf(this.#end - 1) < revision) return this.#end;
    // Search backwards from the end in growing strides, because most readers want the last few changes.
    let back = 1;
    while (back < this.length && this.revisionOf(this.#end - back) >= revision) back *= 4;
    const from = Math.max(this.#start, this.#end - back);
    return binarySearchFirst(from, this.#end, (change) => this.revisionOf(change) >= revision);
  }

  /** Yields the changes in revisions `first` to `last`, skipping any that a compaction frees during the iteration. */
  versionsInRevisionRange(first: Revision, last: Revision): IteratorObject<KeyVersion> {
    return this.versionIdsInRevisionRange(first, last).map((id) => new StoredVersion(this.#tables, id));
  }

  /** Yields the version ids of the changes in revisions `first` to `last`, skipping any that are freed meanwhile. */
  *versionIdsInRevisionRange(first: Revision, last: Revision): Generator<VersionId, void, undefined> {
    for (let change = this.firstChangeSince(first); ; change++) {
      change = Math.max(change, this.#start);
      if (change >= this.#end) return;
      const id = this.versionIdOf(change);
      if (this.#tables.versions.getFloat64(id, MOD_REVISION_COLUMN) > last) return;
      yield id;
    }
  }

  /** Returns the version that a change has replaced; null if there was none, or if a compaction has freed it. */
  previousVersionOf({ id, key, modRevision }: KeyVersion): KeyVersion | null {
    const { versions } = this.#tables;
    const former =
      versions.getFloat64(id, MOD_REVISION_COLUMN) === modRevision
        ? versions.get(id, PREVIOUS_VERSION_ID_COLUMN)
        : NO_VERSION;
    return former === NO_VERSION ? null : new StoredVersion(this.#tables, former, key);
  }
}
