/** Stores every version of every key in plain lists. Unlike a server's store, this history is never compacted. */
import { crc32 } from "node:zlib";
import type { ByteString } from "../../base/byte-string.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";

/** etcd's KeyValue. In a deletion, `version` is 0, and only `key` and `modRevision` are meaningful. */
export interface KeyValue {
  readonly key: ByteString;
  readonly value: ByteString;
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
}

export interface ModelChange extends KeyValue {
  readonly valueChecksum: number;
  /** The key's previous version, or null if the key did not exist. */
  readonly previousVersion: KeyValue | null;
}

export function rangeContains({ start, end }: KeyRange, key: ByteString): boolean {
  return key >= start && (end === null || key < end);
}

export function rangesOverlap(a: KeyRange, b: KeyRange): boolean {
  return [a.start, b.start].some((key) => rangeContains(a, key) && rangeContains(b, key));
}

export function compareByKey(a: KeyValue, b: KeyValue): number {
  return a.key < b.key ? -1 : 1;
}

/** Formats a key-value pair with all of its fields, so that pairs can be compared as text. */
export function describeKeyValue(pair: KeyValue | null): string {
  if (pair === null) return "nothing";
  const { key, value, createRevision, modRevision, version, lease } = pair;
  return `${key}@${modRevision}=${value} (created ${createRevision}, version ${version}, lease ${lease})`;
}

export class KeyspaceHistory {
  readonly #changes: ModelChange[] = [];
  readonly #changesByKey = new Map<ByteString, ModelChange[]>();
  #revision: Revision = 1;

  get revision(): Revision {
    return this.#revision;
  }

  /** All changes in revision order. Later changes are appended to the same array. */
  get changes(): readonly ModelChange[] {
    return this.#changes;
  }

  /** Appends the changes of the next revision. An empty list creates no revision. */
  appendRevision(changes: readonly KeyValue[]): void {
    for (const pair of changes) {
      const versions = this.#changesByKey.get(pair.key) ?? [];
      const last = versions.at(-1);
      const former = last === undefined || last.version === 0 ? null : last;
      const change = {
        ...pair,
        previousVersion: former,
        valueChecksum: crc32(Buffer.from(pair.value, "latin1")),
      };
      versions.push(change);
      this.#changesByKey.set(pair.key, versions);
      this.#changes.push(change);
      this.#revision = pair.modRevision;
    }
  }

  /** Returns the version that a key had at a revision, or null if the key did not exist then. */
  versionAt(key: ByteString, revision: Revision): ModelChange | null {
    const last = this.#changesByKey.get(key)?.findLast(({ modRevision }) => modRevision <= revision);
    return last === undefined || last.version === 0 ? null : last;
  }

  /** Returns the keys of a range at a revision, in order. */
  keyValuesInRangeAt(range: KeyRange, revision: Revision): readonly ModelChange[] {
    const found: ModelChange[] = [];
    for (const key of this.#changesByKey.keys()) {
      const pair = rangeContains(range, key) ? this.versionAt(key, revision) : null;
      if (pair !== null) found.push(pair);
    }
    return found.toSorted(compareByKey);
  }

  /** Returns the sorted keys that were attached to `lease` at a revision. */
  keysWithLease(lease: LeaseId, revision: Revision): readonly ByteString[] {
    return [...this.#changesByKey.keys()]
      .filter((key) => this.versionAt(key, revision)?.lease === lease)
      .toSorted();
  }
}
