/**
 * The bucket "raftkv" holds the RaftKV state that does not fit etcd's schema: the cluster's id and members, the log
 * position, retry ids, sessions, the token signing key, the passwords' auth revisions, and each revision's time and
 * author. etcd ignores the bucket, and keeps it.
 *
 *   line-00000000 …   the state except keys and leases, in the format of snapshot-file.ts, one line per entry
 *   revision          the store's revision when the bucket was written, in decimal digits
 *   stamps            the JSON section "stamps" (kv-state.ts) with the newest block of stamps; absent without stamps
 *   stamps-00000000 … all older blocks of stamps (stamp-block.ts)
 */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../base/errors.ts";
import { restoreStamps, encodeStampStateFields } from "../engine/kv/state/sections.ts";
import type { UnreadStampBlock } from "../engine/kv/store/frozen-store.ts";
import type { Stamps } from "../engine/kv/store/stamps.ts";
import { sectionsWithEmptyStore, type UnencodedFrozenState } from "../engine/kv/state/kv-state.ts";
import {
  encodeSnapshotTrailer,
  encodeSection,
  encodeSnapshotHeader,
  loadSnapshot,
  type SnapshotHeader,
} from "../engine/storage/snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../engine/storage/storage.ts";
import { checksumText } from "../engine/storage/text-record.ts";
import { boltEntryOf } from "./bbolt/bulk-writer.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import type { BoltEntryToWrite } from "./bbolt/tree-layout.ts";
import { BUCKETS, KEYS_IN_CLUSTER_BUCKET } from "./schema.ts";

export const RAFTKV_BUCKET = "raftkv";

const SNAPSHOT_LINE_KEY_PREFIX = "line-";
const STORE_REVISION_KEY = "revision";
const STAMPS_KEY = "stamps";
const STAMP_BLOCK_KEY_PREFIX = "stamps-";

/** Yields the bucket's entries, with a null after each section so that the caller can yield to the event loop. */
export function* raftkvBucketEntries(
  header: SnapshotHeader,
  state: UnencodedFrozenState,
  stampBlocks: Iterable<UnreadStampBlock>,
): Generator<BoltEntryToWrite | null, void, void> {
  let [count, checksum] = [0, 0];
  const lineEntry = (line: Buffer): BoltEntryToWrite => {
    checksum = crc32(line, checksum);
    return boltEntryOf(SNAPSHOT_LINE_KEY_PREFIX + `${count++}`.padStart(8, "0"), line);
  };
  yield lineEntry(encodeSnapshotHeader({ ...header, version: state.clusterInfo.version }));
  for (const section of sectionsWithEmptyStore(state)) yield* [lineEntry(encodeSection(section)), null];
  yield lineEntry(encodeSnapshotTrailer(count - 1, checksum));
  yield boltEntryOf(STORE_REVISION_KEY, Buffer.from(`${state.store.revision}`));
  if (state.store.stamps.clusterTimeMs === 0) return;
  yield boltEntryOf(STAMPS_KEY, Buffer.from(JSON.stringify(encodeStampStateFields(state.store.stamps))));
  let number = 0;
  for (const { byteLength, read } of stampBlocks)
    yield {
      ...boltEntryOf(STAMP_BLOCK_KEY_PREFIX + `${number++}`.padStart(8, "0"), Buffer.alloc(0)),
      valueByteLength: byteLength,
      writeValue: (target, at) => target.set(read(), at),
    };
}

/** Restores the times and authors of revisions from the bucket. Throws RaftKvError if they are corrupt. */
function importStamps(bolt: BoltReader, stamps: Stamps): void {
  const state = bolt.get(RAFTKV_BUCKET, STAMPS_KEY);
  if (state === null) return;
  function* blocks(): Generator<Buffer> {
    for (const { key, value } of bolt.items(RAFTKV_BUCKET))
      if (key.toString("latin1").startsWith(STAMP_BLOCK_KEY_PREFIX)) yield value;
  }
  try {
    const fields: unknown = JSON.parse(state.value.toString("latin1"));
    if (Array.isArray(fields) && restoreStamps(stamps, fields)) return stamps.restoreBlocks(blocks());
  } catch (error) {
    const isMalformed = error instanceof RaftKvError && error.code === "invalidArgument";
    if (!isMalformed && !(error instanceof SyntaxError)) throw error;
  }
  throw bolt.corruptionError(null, `the times and authors in the bucket "${RAFTKV_BUCKET}" are damaged`);
}

/**
 * Adds the state in the bucket "raftkv" to the state that was `imported` from etcd's buckets. If etcd has run on the
 * file since RaftKV exported it, the bucket "raftkv" is stale and is ignored. Rejects with the errors of
 * `loadSnapshot`.
 */
export async function mergeRaftkvBucket(
  bolt: BoltReader,
  imported: SnapshotContent,
): Promise<SnapshotContent> {
  const { store, auth } = imported.state;
  const own = await readRaftkvBucket(bolt);
  if (own === null) return imported;
  const written = Number(bolt.get(RAFTKV_BUCKET, STORE_REVISION_KEY)?.value.toString("latin1"));
  if (!Number.isSafeInteger(written))
    throw bolt.corruptionError(null, `the bucket "${RAFTKV_BUCKET}" is damaged`);
  // The bucket "raftkv" is stale if etcd has applied writes since RaftKV exported this file. `readRaftkvBucket` detects
  // that only once etcd has saved its cluster version, and etcd can apply writes before then. So look for new writes in
  // the history too. A higher store revision would not prove a write, because etcdutl can bump the revision.
  const hasChanges = store.history.firstChangeSince(written + 1) < store.history.end;
  if (hasChanges || auth.revision !== own.state.auth.revision) return imported;
  importStamps(bolt, store.stamps);
  const checksum = checksumText(crc32(imported.info.checksum + own.info.checksum));
  return {
    ...imported,
    clusterId: own.clusterId,
    configuration: own.configuration,
    info: { ...imported.info, position: own.info.position, checksum },
    state: { ...own.state, store },
    segmentList: {
      segments: store.segments.all().map((each) => each.info()),
      oldestChangeRevision: store.oldestChangeRevision,
    },
  };
}

/**
 * Resolves to the state in the bucket "raftkv". Resolves to null if the bucket is missing, or is stale because etcd has
 * run on the file. Rejects with the errors of `loadSnapshot`.
 */
export async function readRaftkvBucket(bolt: BoltReader): Promise<SnapshotContent | null> {
  // Neither RaftKV's export nor "etcdutl snapshot restore" stores a cluster version. If the file has one, an etcd
  // server has run on it.
  if (!bolt.has(RAFTKV_BUCKET) || bolt.get(BUCKETS.cluster, KEYS_IN_CLUSTER_BUCKET.version) !== null)
    return null;
  async function* lines(): AsyncGenerator<Uint8Array> {
    for (const { key, value } of bolt.items(RAFTKV_BUCKET)) {
      if (key.toString("latin1").startsWith(SNAPSHOT_LINE_KEY_PREFIX)) yield Buffer.from(value);
    }
  }
  return loadSnapshot(bolt.path, lines());
}
