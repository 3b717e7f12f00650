/** The entries of etcd's bucket "key": every version that a readable revision needs, in the order of their revisions. */
import type { ByteString } from "../base/byte-string.ts";
import { encodeMessage, MessageWriter } from "../base/protobuf/message-writer.ts";
import { isLive, type KeyVersion, type LiveVersion, type Revision } from "../engine/kv/key-version.ts";
import { keyValueBytes, writeVersion } from "../engine/kv/txn/result-codec.ts";
import type { FrozenStore } from "../engine/kv/store/frozen-store.ts";
import type { Entry } from "./bbolt/tree-layout.ts";
import { REVISION_BYTES, REVISION_SEPARATOR, TOMBSTONE } from "./schema.ts";

const writer = new MessageWriter();

export interface KeyEntry extends Entry {
  readonly revision: Revision;
  /** null: a deletion. */
  readonly version: LiveVersion | null;
}

/** `base`: what `store.baseVersions` has returned. */
export function* keyEntries(store: FrozenStore, base: Iterable<KeyVersion>): Generator<KeyEntry, void, void> {
  let [revision, sub] = [0, 0];
  for (const versions of [base, store.changes()]) {
    for (const version of versions) {
      sub = version.modRevision === revision ? sub + 1 : 0;
      revision = version.modRevision;
      yield isLive(version) ? new PutEntry(version, sub) : deletionEntry(version.key, revision, sub);
    }
  }
  // After a bump, no change has the present revision. But etcdutl reports and bumps the revision of the last entry. No client
  // can read or watch the empty key.
  if (store.revision > Math.max(1, revision)) yield deletionEntry("", store.revision, 0);
}

export function writeRevision(target: Buffer, at: number, revision: Revision, sub: number): void {
  target.writeUInt32BE(Math.floor(revision / 2 ** 32), at);
  target.writeUInt32BE(revision % 2 ** 32, at + 4);
  target[at + 8] = REVISION_SEPARATOR;
  target.writeUInt32BE(0, at + 9);
  target.writeUInt32BE(sub, at + 13);
}

class PutEntry implements KeyEntry {
  readonly keyBytes = REVISION_BYTES;
  readonly valueBytes: number;
  readonly revision: Revision;
  readonly version: LiveVersion;
  readonly #sub: number;

  constructor(version: LiveVersion, sub: number) {
    this.valueBytes = keyValueBytes(version);
    this.revision = version.modRevision;
    this.version = version;
    this.#sub = sub;
  }

  writeKey(target: Buffer, at: number): void {
    writeRevision(target, at, this.revision, this.#sub);
  }

  /** Throws RaftKvError if the value is damaged. */
  writeValue(target: Buffer, at: number): void {
    writer.clear();
    writeVersion(writer, 1, this.version);
    // Without the tag and the length of the field.
    writer.buffer.copy(target, at, writer.buffer.length - this.valueBytes);
  }
}

function deletionEntry(key: ByteString, revision: Revision, sub: number): KeyEntry {
  const value = encodeMessage([[1, key]]);
  return {
    revision,
    version: null,
    keyBytes: REVISION_BYTES + 1,
    valueBytes: value.length,
    writeKey(target, at) {
      writeRevision(target, at, revision, sub);
      target[at + REVISION_BYTES] = TOMBSTONE;
    },
    writeValue: (target, at) => target.set(value, at),
  };
}
