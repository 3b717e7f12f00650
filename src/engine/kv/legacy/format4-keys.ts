/**
 * Reads and writes the keys and their history in snapshot format 4, which release 0.1 can read. Members write this
 * format until the cluster version is raised. The reader holds all values in memory.
 *
 *   {"keys":["k1","v2",2,401,2,0]}    current keys: key, value, createRevision, modRevision, version, lease
 *                                     (0 or a string)
 *   {"changes":["<base64>"]}          changes since the compacted revision, each with the key's previous version
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../key-version.ts";
import { isNonNegativeInteger, isInt64String, packSections } from "../state/sections.ts";
import type { FrozenStore } from "../store/frozen-store.ts";
import type { RevisionStore } from "../store/revision-store.ts";
import { decodeChange, encodeChange, type ChangeRecord } from "./format4-change.ts";
import type { KeyVersionMetadata } from "../store/writing/store-writer.ts";

/** The approximate size of each "changes" section of a snapshot. */
const TARGET_SECTION_BYTES = 48 * 1024;

export function* encodeStoreAsFormat4Sections(store: FrozenStore): Generator<string, void, undefined> {
  yield* packSections(
    "keys",
    store.keyVersionsAtRevision(),
    ({ key, value, createRevision, modRevision, version, lease }) => {
      return [key, value, createRevision, modRevision, version, lease === NO_LEASE ? 0 : `${lease}`];
    },
  );
  let [records, bytes]: [Buffer[], number] = [[], 0];
  const section = (): string => `{"changes":["${Buffer.concat(records).toString("base64")}"]}`;
  for (const change of store.keyChangesSinceCompaction()) {
    const record = encodeChange(change, store.previousVersionOf(change));
    records.push(record);
    bytes += record.length;
    if (bytes < TARGET_SECTION_BYTES) continue;
    yield section();
    [records, bytes] = [[], 0];
  }
  if (bytes > 0) yield section();
}

interface DecodedKeyVersion extends KeyVersionMetadata {
  /** The value, which is empty for a deletion. */
  readonly value: ByteString;
}

/** Builds a store from the sections of a format 4 snapshot. Rejects malformed or inconsistent sections. */
export class Format4KeyLoader {
  readonly #storeRevision: Revision;
  readonly #compactedRevision: Revision;
  readonly #latestVersions = new Map<ByteString, DecodedKeyVersion>();
  readonly #changes: ChangeRecord[] = [];
  /** The keys that were created by their most recent change. */
  readonly #keysCreatedByLastChange = new Set<ByteString>();
  /**
   * The revision of the change that was read last. Every revision after the compacted revision has a change, so a
   * skipped revision shows that changes are missing.
   */
  #lastChangeRevision: Revision;

  constructor(revision: Revision, compactedRevision: Revision) {
    this.#storeRevision = revision;
    this.#compactedRevision = compactedRevision;
    this.#lastChangeRevision = Math.max(1, compactedRevision);
  }

  addKeys(values: readonly unknown[]): boolean {
    for (let at = 0; at < values.length; at += 6) {
      const [key, value, lease] = [values[at], values[at + 1], parseLeaseField(values[at + 5])];
      const [createRevision, modRevision, version] = [values[at + 2], values[at + 3], values[at + 4]];
      if (typeof key !== "string" || typeof value !== "string" || lease === null) return false;
      if (
        !isNonNegativeInteger(createRevision) ||
        !isNonNegativeInteger(modRevision) ||
        !isNonNegativeInteger(version)
      )
        return false;
      if (
        version === 0 ||
        modRevision === 0 ||
        modRevision > this.#storeRevision ||
        this.#latestVersions.has(key)
      )
        return false;
      this.#latestVersions.set(key, { value, createRevision, modRevision, version, lease });
    }
    return true;
  }

  addChanges([changes]: readonly unknown[]): boolean {
    if (typeof changes !== "string") return false;
    const cursor = new MessageCursor(Buffer.from(changes, "base64"));
    try {
      while (cursor.offset < cursor.end) {
        const record = decodeChange(cursor);
        const isSame = record.revision === this.#lastChangeRevision && record.revision > 1;
        if (!isSame && record.revision !== this.#lastChangeRevision + 1) return false;
        if (record.previousVersion !== null) this.#keysCreatedByLastChange.delete(record.key);
        else if (this.#keysCreatedByLastChange.has(record.key)) return false;
        else this.#keysCreatedByLastChange.add(record.key);
        this.#lastChangeRevision = record.revision;
        this.#changes.push(record);
      }
      return this.#lastChangeRevision <= this.#storeRevision;
    } catch (error) {
      if (error instanceof RaftKvError) return false;
      throw error;
    }
  }

  /** Fills an empty store with the loaded keys and history. Returns false if the history has gaps or contradicts the keys. */
  tryPopulateStore(store: RevisionStore): boolean {
    if (this.#lastChangeRevision !== this.#storeRevision) return false;
    const versions = this.#latestVersions;
    const historyStart = this.#changes[0]?.revision ?? this.#storeRevision + 1;
    // Undo the changes from newest to oldest. That leaves each key as it was before the first change in the history.
    const made: (readonly [key: ByteString, version: DecodedKeyVersion])[] = [];
    for (let change = this.#changes.pop(); change !== undefined; change = this.#changes.pop()) {
      const { key, revision, previousVersion } = change;
      const version = versions.get(key) ?? { ...TOMBSTONE_TEMPLATE, modRevision: revision };
      if (version.modRevision !== revision) return false;
      made.push([key, version]);
      const isStandIn =
        version.version === 0 &&
        revision === this.#compactedRevision &&
        previousVersion?.modRevision !== revision;
      if (previousVersion === null || isStandIn) versions.delete(key);
      else if (previousVersion.version > 0 && previousVersion.modRevision > 0)
        versions.set(key, { ...previousVersion, value: previousVersion.value ?? version.value });
      else return false;
    }
    for (const [key, version] of versions) {
      if (version.modRevision >= historyStart) return false;
      store.writer.addLoadedVersion(key, version, version.value, false);
      versions.delete(key);
    }
    for (let next = made.pop(); next !== undefined; next = made.pop())
      store.writer.addLoadedVersion(next[0], next[1], next[1].value, true);
    return true;
  }
}

const TOMBSTONE_TEMPLATE = { value: "", createRevision: 0, version: 0, lease: NO_LEASE };

/** Parses a lease id. Returns null if it is malformed. */
function parseLeaseField(value: unknown): LeaseId | null {
  if (value === 0) return NO_LEASE;
  return isInt64String(value) ? BigInt(value) : null;
}
