/**
 * The bucket "raftkv" has what etcd's buckets have no place for: the cluster's id and members, the log position, retry ids,
 * sessions, the key of tokens and the revisions of passwords. etcd ignores the bucket, and keeps it.
 *
 *   line-00000000 …   the lines of a snapshot file (snapshot-file.ts) of the state without its keys and leases
 *   revision          the store's revision when the bucket was written, in decimal digits
 */
import { crc32 } from "node:zlib";
import { sectionsWithoutStore, type StateParts } from "../engine/kv/state/kv-state.ts";
import {
  encodeEnd,
  encodeSection,
  encodeSnapshotHeader,
  loadSnapshot,
  type SnapshotHeader,
} from "../engine/storage/snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../engine/storage/storage.ts";
import { checksumText } from "../engine/storage/text-record.ts";
import { entryOf } from "./bbolt/bulk-writer.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import type { Entry } from "./bbolt/tree-layout.ts";
import { BUCKETS, CLUSTER_KEYS } from "./schema.ts";

export const RAFTKV_BUCKET = "raftkv";

const LINE = "line-";
const REVISION = "revision";

/** Yields null after each line: encoding one is a step. */
export function* raftkvEntries(
  header: SnapshotHeader,
  state: StateParts,
): Generator<Entry | null, void, void> {
  let [count, checksum] = [0, 0];
  const lineEntry = (line: Buffer): Entry => {
    checksum = crc32(line, checksum);
    return entryOf(LINE + `${count++}`.padStart(8, "0"), line);
  };
  yield lineEntry(encodeSnapshotHeader({ ...header, version: state.clusterInfo.version }));
  for (const section of sectionsWithoutStore(state)) yield* [lineEntry(encodeSection(section)), null];
  yield lineEntry(encodeEnd(count - 1, checksum));
  yield entryOf(REVISION, Buffer.from(`${state.store.revision}`));
}

/**
 * Adds the content of the bucket to what was `imported` from etcd's buckets. Leaves it out if it is stale, because etcd has run on
 * the file. Rejects as loadSnapshot.
 */
export async function withRaftkvBucket(
  bolt: BoltReader,
  imported: SnapshotContent,
): Promise<SnapshotContent> {
  const { store, auth } = imported.state;
  // etcd saves the cluster version when it has a leader. "etcdutl snapshot restore" does not.
  if (!bolt.has(RAFTKV_BUCKET) || bolt.get(BUCKETS.cluster, CLUSTER_KEYS.version) !== null) return imported;
  async function* lines(): AsyncGenerator<Uint8Array> {
    for (const { key, value } of bolt.items(RAFTKV_BUCKET)) {
      if (key.toString("latin1").startsWith(LINE)) yield Buffer.from(value);
    }
  }
  const own = await loadSnapshot(bolt.path, lines());
  const written = Number(bolt.get(RAFTKV_BUCKET, REVISION)?.value.toString("latin1"));
  if (!Number.isSafeInteger(written)) throw bolt.damaged(null, `the bucket "${RAFTKV_BUCKET}" is damaged`);
  // etcd can apply a write before it has saved the cluster version. A bump by etcdutl raises the revision without a change.
  const hasChanges = store.history.firstFrom(written + 1) < store.history.end;
  if (hasChanges || auth.revision !== own.state.auth.revision) return imported;
  const checksum = checksumText(crc32(imported.info.checksum + own.info.checksum));
  return {
    ...imported,
    clusterId: own.clusterId,
    configuration: own.configuration,
    info: { ...imported.info, position: own.info.position, checksum },
    state: { ...own.state, store },
  };
}
