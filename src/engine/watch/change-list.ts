import type { KeyVersion, Revision } from "../kv/key-version.ts";
import type { ChangeNumber, StoreReader, VersionId } from "../kv/store/store-reader.ts";

/**
 * An ordered list of changes in the store's history. It holds only ranges of consecutive change numbers, so even a
 * large range deletion takes almost no memory. The changes are readable until the current turn ends. To read them
 * later, pin them with `WatchHub.pinChanges`.
 */
export class ChangeList {
  readonly store: StoreReader;
  /** Changes up to this revision are reported without `prev_kv`, because the key's previous version is compacted. */
  readonly compactedRevision: Revision;
  /** Pairs of a start and an exclusive end, one for each range of consecutive changes. */
  readonly #startAndEndChangeNumbers: ChangeNumber[] = [];
  #length = 0;

  constructor(store: StoreReader, compactedRevision: Revision = 0) {
    this.store = store;
    this.compactedRevision = compactedRevision;
  }

  get length(): number {
    return this.#length;
  }

  /** The revision of the first change. The list must not be empty. */
  get firstRevision(): Revision {
    return this.store.history.revisionOf(this.#startAndEndChangeNumbers[0] as ChangeNumber);
  }

  /** The revision of the last change. The list must not be empty. */
  get lastRevision(): Revision {
    return this.store.history.revisionOf((this.#startAndEndChangeNumbers.at(-1) as ChangeNumber) - 1);
  }

  /** Appends the changes from `first` (inclusive) to `end` (exclusive). */
  add(first: ChangeNumber, end: ChangeNumber = first + 1): void {
    const runs = this.#startAndEndChangeNumbers;
    if (runs.length > 0 && runs[runs.length - 1] === first) runs[runs.length - 1] = end;
    else runs.push(first, end);
    this.#length += end - first;
  }

  /** Appends the put or deletion that created the version `id`. */
  addVersion(id: VersionId): void {
    this.add(this.store.history.changeNumberOf(id));
  }

  /** Returns whether both lists would produce the same events. */
  equals(other: ChangeList): boolean {
    if (this === other) return true;
    const isAlike = this.store === other.store && this.compactedRevision === other.compactedRevision;
    return (
      isAlike &&
      this.#length === other.#length &&
      this.#startAndEndChangeNumbers.every((change, at) => change === other.#startAndEndChangeNumbers[at])
    );
  }

  /** Returns an empty list with the same store and compacted revision. */
  emptyCopy(): ChangeList {
    return new ChangeList(this.store, this.compactedRevision);
  }

  /**
   * Returns the changes at or after `revision`. Returns this list itself if none are dropped, so that many watches can
   * share its encoding.
   */
  withoutChangesBefore(revision: Revision): ChangeList {
    if (this.firstRevision >= revision) return this;
    const first = this.store.history.firstChangeSince(revision);
    const rest = this.emptyCopy();
    for (let at = 0; at < this.#startAndEndChangeNumbers.length; at += 2) {
      const end = this.#startAndEndChangeNumbers[at + 1] as ChangeNumber;
      if (end > first) rest.add(Math.max(first, this.#startAndEndChangeNumbers[at] as ChangeNumber), end);
    }
    return rest;
  }

  /** Returns the key's last version before `modRevision`, or null if that version does not exist or is compacted. */
  previousVersionId({ id, modRevision }: Pick<KeyVersion, "id" | "modRevision">): VersionId | null {
    const { store } = this;
    if (modRevision <= this.compactedRevision || store.numericField(id, "createRevision") === modRevision)
      return null;
    let former = store.previousVersionId(id);
    // Skip versions of the same revision, because an etcd transaction can change a key twice.
    while (former !== null && store.numericField(former, "modRevision") === modRevision)
      former = store.previousVersionId(former);
    return former;
  }

  /** Yields the id of the key version that each change created. */
  *versionIds(): Generator<VersionId, void, undefined> {
    const { history } = this.store;
    for (let at = 0; at < this.#startAndEndChangeNumbers.length; at += 2) {
      const end = this.#startAndEndChangeNumbers[at + 1] as ChangeNumber;
      for (let change = this.#startAndEndChangeNumbers[at] as ChangeNumber; change < end; change++)
        yield history.versionIdOf(change);
    }
  }

  *[Symbol.iterator](): Generator<KeyVersion, void, undefined> {
    for (const id of this.versionIds()) yield this.store.keyVersionById(id);
  }
}
