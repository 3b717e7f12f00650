/**
 * Generates the entries of etcd's bucket "key" from a RaftKV store: all key versions that are not compacted, in
 * revision order.
 */
import { assert } from "../base/assert.ts";
import { byteStringOf, type ByteString } from "../base/byte-string.ts";
import { encodeMessage, MessageWriter } from "../base/protobuf/message-writer.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { encodedKeyValueSize, writeKeyValue } from "../engine/kv/txn/result-codec.ts";
import type { FrozenStore } from "../engine/kv/store/frozen-store.ts";
import type { VersionId, VersionView } from "../engine/kv/store/store-reader.ts";
import type { BoltEntryToWrite } from "./bbolt/tree-layout.ts";
import { REVISION_KEY_BYTES, REVISION_SEPARATOR, TOMBSTONE_SUFFIX_BYTE } from "./schema.ts";

const VERSIONS_PER_PREFETCH = 32;

const sharedMessageWriter = new MessageWriter(0);

export interface KeyBucketEntry extends BoltEntryToWrite {
  readonly revision: Revision;
  /** The version's id in the store, or null for a tombstone. */
  readonly versionId: VersionId | null;
}

/**
 * Yields the entries of etcd's bucket "key" in revision order. `base` holds the ids of the versions that precede the
 * retained history (`store.versionIdsSurvivingCompaction`).
 */
export function* keyBucketEntries(
  store: FrozenStore,
  base: Uint32Array,
): Generator<KeyBucketEntry, void, void> {
  const view = store.newKeyVersionView();
  let [revision, sub] = [0, 0];
  const nextEntry = (id: VersionId): KeyBucketEntry => {
    const version = view.moveTo(id);
    sub = version.modRevision === revision ? sub + 1 : 0;
    revision = version.modRevision;
    return version.version === 0
      ? boltEntryForDeletion(byteStringOf(version.key), revision, sub)
      : new BoltEntryForPut(view, sub);
  };
  for (let at = 0; at < base.length; at++) {
    if (at % VERSIONS_PER_PREFETCH === 0)
      view.prefetchIntoCpuCache(base, at, Math.min(at + VERSIONS_PER_PREFETCH, base.length));
    yield nextEntry(base[at] as VersionId);
  }
  for (const id of store.versionIdsOfChanges()) yield nextEntry(id);
  // etcdutl takes the current revision from the bucket's last entry. After a restore with a revision bump, the store's
  // revision is higher than that of its last change. To preserve it, add a tombstone at the store's revision. The
  // tombstone is for the empty key, which no client can read or watch.
  if (store.revision > Math.max(1, revision)) yield boltEntryForDeletion("", store.revision, 0);
}

export function writeRevisionKey(target: Buffer, at: number, revision: Revision, sub: number): void {
  target.writeUInt32BE(Math.floor(revision / 2 ** 32), at);
  target.writeUInt32BE(revision >>> 0, at + 4);
  target[at + 8] = REVISION_SEPARATOR;
  target.writeUInt32BE(0, at + 9);
  target.writeUInt32BE(sub, at + 13);
}

class BoltEntryForPut implements KeyBucketEntry {
  readonly keyByteLength = REVISION_KEY_BYTES;
  readonly valueByteLength: number;
  readonly revision: Revision;
  readonly versionId: VersionId;
  readonly #keyVersionView: VersionView;
  readonly #subRevision: number;

  /**
   * `view` must point at this entry's key version. All entries share `view` and move it to other versions, so the
   * constructor copies the fields that it needs.
   */
  constructor(view: VersionView, sub: number) {
    this.valueByteLength = encodedKeyValueSize(view);
    this.revision = view.modRevision;
    this.versionId = view.id;
    this.#keyVersionView = view;
    this.#subRevision = sub;
  }

  writeKey(target: Buffer, at: number): void {
    writeRevisionKey(target, at, this.revision, this.#subRevision);
  }

  /** Throws RaftKvError if the value is damaged. */
  writeValue(target: Buffer, at: number): void {
    const view = this.#keyVersionView;
    const version = view.id === this.versionId ? view : view.moveTo(this.versionId);
    assert(version.modRevision === this.revision, "a version is read before it is freed");
    sharedMessageWriter.setOutputBuffer(target, at + this.valueByteLength);
    writeKeyValue(sharedMessageWriter, version, "all", false);
  }
}

function boltEntryForDeletion(key: ByteString, revision: Revision, sub: number): KeyBucketEntry {
  const value = encodeMessage([[1, key]]);
  return {
    revision,
    versionId: null,
    keyByteLength: REVISION_KEY_BYTES + 1,
    valueByteLength: value.length,
    writeKey(target, at) {
      writeRevisionKey(target, at, revision, sub);
      target[at + REVISION_KEY_BYTES] = TOMBSTONE_SUFFIX_BYTE;
    },
    writeValue: (target, at) => target.set(value, at),
  };
}
