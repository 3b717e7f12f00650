/**
 * The keys and values, at every revision that is not compacted.
 *
 * A key has its latest version here. Each change adds what the key was before to the history, so a read at an older revision
 * goes back from the latest version, and neither readers nor writers wait for each other. A deletion is a version without a
 * value.
 *
 *   revision | change       | latest version of "a" | history
 *   2        | put a 1      | 1 (2)                 | a was missing
 *   3        | put b 1      | 1 (2)                 | a was missing, b was missing
 *   4        | put a 2      | 2 (4)                 | a was missing, b was missing, a was 1 (2)
 *   4        | compact to 4 | 2 (4)                 | a was 1 (2)
 *   5        | delete a     | deleted (5)           | a was 1 (2), a was 2 (4)
 *
 * Reads at the compacted revision still work, and so do watches that start there.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { MessageCursor } from "../../base/message-cursor.ts";
import { decodeChange } from "./change-record.ts";
import { History } from "./history.ts";
import { onlyKeyOf, type KeyRange } from "./key-range.ts";
import {
  isLive,
  NO_LEASE,
  deletionOf,
  type ChangeNumber,
  type KeyVersion,
  type LeaseId,
  type LiveVersion,
  type Revision,
} from "./key-version.ts";
import { Leases, type Lease } from "./leases.ts";
import { RunningDigest } from "./running-digest.ts";
import { SortedMap } from "./sorted-map.ts";

/** How many compacted changes a transaction frees, so that none takes long, and twice as many as it makes. */
const FREED = 64;

/** How many it frees if it takes more memory than they have. A deleted key takes up to 20 µs. */
const FREED_FOR_BYTES = 2048;

/** How many keys and versions `changesOf` looks at. */
const MAX_LOOKED = 1000;

/** The content at one moment, to be read while the store changes. */
export interface FrozenRevisions {
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  /** The number of keys. */
  readonly size: number;
  /** The oldest first. */
  readonly leases: readonly Pick<Lease, "id" | "ttlSeconds">[];
  /** The versions of the keys, in order; null for a key that has none. Not after `release`. */
  versions(): Iterable<LiveVersion | null>;
  /** All changes from the compacted revision on, encoded (history.ts). Not after `release`. */
  readonly changes: Iterable<Buffer>;
  /** See RevisionStore.hold. */
  release(): void;
}

export class RevisionStore {
  readonly leases = new Leases();
  readonly #latest = new SortedMap<KeyVersion>();
  /** The versions of a snapshot, while it is loaded. A million changes in random order took 3 s longer to find in `#latest`. */
  readonly #restored = new Map<ByteString, KeyVersion>();
  readonly #history = new History(this.#latest);
  readonly #digest = new RunningDigest();
  #revision: Revision = 1;
  #compactedRevision: Revision = 0;
  #size = 0;
  #presentBytes = 0;
  /** How many changes the present transaction has made. */
  #changes = 0;
  /** What the history took after the last transaction. */
  #historyBytes = 0;
  /** How many readers need the changes that are compacted from now on. */
  #holders = 0;

  get revision(): Revision {
    return this.#revision;
  }

  /** The revision that a running transaction has reached: the next one as soon as it has changed something. */
  get reachedRevision(): Revision {
    return this.#revision + Number(this.#changes > 0);
  }

  /** The oldest revision that can be read; 0: every one. */
  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  /** The number of keys. */
  get size(): number {
    return this.#size;
  }

  /** The bytes of the present keys and values, and of the history. */
  get byteLength(): number {
    return this.#presentBytes + this.#history.byteLength;
  }

  get history(): Pick<History, "length" | "byteLength" | "revisionAfter" | "from" | "formerOf"> {
    return this.#history;
  }

  get(key: ByteString): LiveVersion | null {
    const version = this.#latest.get(key);
    return isLive(version) ? version : null;
  }

  /** Calls `found` for each key of the range, in order, with its version at `revision`. */
  scan(range: KeyRange, revision: Revision, found: (version: LiveVersion) => void): void {
    for (const key of this.keys(range)) {
      const version = this.at(key, revision);
      if (version !== null) found(version);
    }
  }

  /**
   * Returns the keys of the range that have a readable version, in order. The store may change while they are read, if it is
   * held.
   */
  keys(range: KeyRange): Iterable<ByteString> {
    const key = onlyKeyOf(range);
    return key === null ? this.#latest.keys(range.start, range.end) : [key];
  }

  /** Returns the version that the key had at a readable revision; null if it was missing. */
  at(key: ByteString, revision: Revision): LiveVersion | null {
    const latest = this.#latest.get(key);
    const version = latest === undefined ? null : this.#history.versionAt(latest, revision);
    return isLive(version) ? version : null;
  }

  /**
   * Returns the changes from a revision on, in their order: at least those of the range. If its keys have few versions, it finds
   * them without reading the history, which may have a million changes.
   */
  changesOf(range: KeyRange, since: Revision): Iterable<KeyVersion> {
    const found: ChangeNumber[] = [];
    let looked = 0;
    for (const key of this.keys(range)) {
      const latest = this.#latest.get(key);
      for (const change of latest === undefined ? [] : this.#history.numbersOf(latest, since)) {
        found.push(change);
        looked += 1;
        if (looked > MAX_LOOKED) return this.#history.from(since);
      }
      looked += 1;
      if (looked > MAX_LOOKED) return this.#history.from(since);
    }
    return this.#history.madeBy(found.toSorted((a, b) => a - b));
  }

  /** Sets a key in the next revision. The transaction ends with `commit`. */
  put(key: ByteString, value: ByteString, lease: LeaseId): void {
    this.#change(this.#latest.get(key) ?? null, key, value, lease, this.#revision + 1);
  }

  /** Sets a key at revision 1, without history: frozen content sees it, too. As `put` once there are later revisions. */
  putBase(key: ByteString, value: ByteString): void {
    if (this.reachedRevision > 1) return this.put(key, value, NO_LEASE);
    const version = { key, value, createRevision: 1, modRevision: 1, version: 1, lease: NO_LEASE, change: 0 };
    this.#set(version, this.get(key));
  }

  /** Deletes a key in the next revision, as `put`. */
  delete(key: ByteString): void {
    const former = this.get(key);
    if (former !== null) this.#change(former, key, null, NO_LEASE, this.#revision + 1);
  }

  /** Ends a transaction. The revision stays if it has changed nothing. */
  commit(): void {
    this.#revision = this.reachedRevision;
    const { byteLength } = this.#history;
    // Without the second limit, large values that follow a million small ones took gigabytes.
    this.#free(FREED + 2 * this.#changes, byteLength - this.#historyBytes);
    this.#changes = 0;
    this.#historyBytes = this.#history.byteLength;
  }

  /**
   * Forgets what only reads before `revision` need. It must be after the compacted revision, and not in the future. The
   * next transactions free the memory.
   */
  compact(revision: Revision): void {
    this.#compactedRevision = revision;
  }

  /** Keeps all revisions readable that are so now, until the returned function is called. */
  hold(): () => void {
    let isReleased = false;
    this.#holders += 1;
    return () => {
      if (!isReleased) this.#holders -= 1;
      isReleased = true;
    };
  }

  /** Keeps the present content readable. This takes no longer for many keys. */
  freeze(): FrozenRevisions {
    const [revision, compactedRevision, size] = [this.#revision, this.#compactedRevision, this.#size];
    return {
      revision,
      compactedRevision,
      size,
      leases: [...this.leases.all()],
      versions: () => this.#versionsAt(revision),
      changes: this.#history.encodedFrom(compactedRevision),
      release: this.hold(),
    };
  }

  /** Adds one of FrozenRevisions.versions to an empty store. Returns false if its key was there already. */
  restoreVersion(version: Omit<LiveVersion, "change">): boolean {
    const { key, value, createRevision, modRevision, lease } = version;
    const before = this.#restored.size;
    // A copy by `...` takes 38 bytes more.
    const restored = { key, value, createRevision, modRevision, version: version.version, lease, change: 0 };
    this.#set(restored, null);
    return this.#restored.set(key, restored).size > before;
  }

  /**
   * Adds the next one of FrozenRevisions.changes after the versions, and moves the cursor behind it. Returns its revision; null
   * if it cannot follow the key's change before it. Throws RaftKvError "invalidArgument" if it is malformed.
   */
  restoreChange(cursor: MessageCursor): Revision | null {
    const { bytes, at } = cursor;
    const record = decodeChange(cursor);
    const { revision, key } = record;
    const former = this.#restored.get(key) ?? this.#latest.get(key) ?? null;
    if (former !== null && !this.#history.canFollow(former.change, record)) return null;
    const change = this.#history.addEncoded(bytes, at, cursor.at, former);
    if (isLive(former)) former.change = change;
    else this.#set(deletionOf(key, revision, change), former);
    return revision;
  }

  /** Completes a store to which the versions and the changes were added. */
  restoreRevisions(revision: Revision, compactedRevision: Revision): void {
    this.#restored.clear();
    this.#revision = revision;
    this.#compactedRevision = compactedRevision;
    this.#historyBytes = this.#history.byteLength;
  }

  /** Returns a digest of the present keys, for tests: see RunningDigest. */
  digest(): bigint {
    return this.#digest.read(this.#digested());
  }

  /** `former` is the latest version of the key. */
  #change(
    former: KeyVersion | null,
    key: ByteString,
    value: ByteString | null,
    lease: LeaseId,
    revision: Revision,
  ): void {
    const isNew = !isLive(former);
    // The string of the version before is used again: each takes memory of its own.
    const sameKey = former?.key ?? key;
    const version: KeyVersion = {
      key: sameKey,
      value: value === former?.value ? former.value : value,
      createRevision: value === null ? 0 : isNew ? revision : former.createRevision,
      modRevision: revision,
      version: value === null ? 0 : isNew ? 1 : former.version + 1,
      lease,
      change: this.#history.add(sameKey, revision, former, value),
    };
    this.#set(version, former);
    this.#changes += 1;
  }

  /** Makes a version the latest one after `former`. */
  #set(version: KeyVersion, former: KeyVersion | null): void {
    const { key, lease } = version;
    this.#latest.set(key, version);
    this.#size += Number(isLive(version)) - Number(isLive(former));
    this.#presentBytes += bytesOf(version) - bytesOf(former);
    this.leases.move(key, former?.lease ?? NO_LEASE, lease);
    if (isLive(former)) this.#digest.toggle(key, () => digestedPart(former));
    if (isLive(version)) this.#digest.toggle(key, () => digestedPart(version));
  }

  /** Frees the oldest changes before the compacted revision, until they are so many and have taken so many bytes. */
  #free(count: number, bytes: number): void {
    if (this.#holders > 0) return;
    const end = this.#history.byteLength - bytes;
    for (let freed = 0; freed < count || this.#history.byteLength > end; freed += 1) {
      if (freed >= Math.max(count, FREED_FOR_BYTES)) return;
      const oldest = this.#history.revisionAfter(0);
      if (oldest === null || oldest >= this.#compactedRevision) return;
      const key = this.#history.dropOldest();
      if (key === null || isLive(this.#latest.get(key))) continue;
      this.#latest.delete(key);
    }
  }

  *#versionsAt(revision: Revision): Generator<LiveVersion | null, void, undefined> {
    for (const key of this.#latest.keys("", null)) yield this.at(key, revision);
  }

  *#digested(): Generator<readonly [name: string, value: unknown], void, undefined> {
    for (const version of this.#versionsAt(this.reachedRevision)) {
      if (isLive(version)) yield [version.key, digestedPart(version)];
    }
  }
}

function bytesOf(version: KeyVersion | null): number {
  return isLive(version) ? version.key.length + version.value.length : 0;
}

function digestedPart({ value, createRevision, modRevision, version, lease }: KeyVersion): unknown {
  return [value, createRevision, modRevision, version, `${lease}`];
}
