/**
 * Converts etcd's database into the state of a RaftKV server. The database comes from an etcd snapshot or from a
 * stopped etcd member. schema.ts describes its layout.
 */
import { createHash } from "node:crypto";
import { crc32 } from "node:zlib";
import type { MessageCursor } from "../base/protobuf/message-cursor.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import { initialClusterInfo } from "../engine/kv/cluster-info.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";
import { NO_LEASE, type LeaseId } from "../engine/kv/key-version.ts";
import { encodeStateSections, type KvState } from "../engine/kv/state/kv-state.ts";
import { RETRY_WINDOW_CAPACITY_IN_WRITES } from "../engine/kv/log-rules.ts";
import { RetryWindow } from "../engine/kv/retries/retry-window.ts";
import { isNonNegativeInteger } from "../engine/kv/state/sections.ts";
import { RevisionStore } from "../engine/kv/store/revision-store.ts";
import { unusableFileError } from "../engine/storage/refusal.ts";
import { SEGMENT_CHUNK_BYTES } from "../engine/storage/values/segment-reading.ts";
import type { SnapshotContent } from "../engine/storage/storage.ts";
import { checksumText } from "../engine/storage/text-record.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { importKeys } from "./import-keys.ts";
import { importAuthState } from "./import-users.ts";
import { decodeBoltItemValue, readBucketUint64 } from "./items.ts";
import { BUCKETS, KEYS_IN_META_BUCKET, SNAPSHOT_HASH_BYTES } from "./schema.ts";

/** A placeholder cluster id, because etcd's database does not store one. */
const CLUSTER_ID_FOR_IMPORTED_DATABASE = "etcd";

/** Receives frequent progress reports during an import. */
export type ImportProgressCallback = (
  step: "checking" | "reading" | "copying",
  bytes: number,
  totalBytes: number,
) => void;

const DATABASE_ALIGNMENT_BYTES = 512;
const MAX_ETCD_MINOR_VERSION = 7;
/**
 * Buckets that every etcd database has. If a bucket's name is corrupt, the bucket is not found and reads as empty. The
 * import requires these buckets, so that it does not silently drop their data.
 */
const NEEDED_BUCKETS = [BUCKETS.key, BUCKETS.meta, BUCKETS.lease, BUCKETS.auth, BUCKETS.users, BUCKETS.roles];

/** Verifies the SHA-256 at the end of a snapshot, if there is one. Rejects with RaftKvError. */
export async function checkSnapshotHash(bolt: BoltReader, progress: ImportProgressCallback): Promise<void> {
  const { file } = bolt;
  const rest = file.size % DATABASE_ALIGNMENT_BYTES;
  if (rest === 0) return;
  if (rest !== SNAPSHOT_HASH_BYTES) throw bolt.corruptionError(file.size, "the file is cut short");
  const [hash, end] = [createHash("sha256"), file.size - rest];
  for (let at = 0; at < end; at += SEGMENT_CHUNK_BYTES) {
    hash.update(await file.read(at, Math.min(SEGMENT_CHUNK_BYTES, end - at)));
    progress("checking", at, end);
  }
  if (!hash.digest().equals(await file.read(end, rest)))
    throw bolt.corruptionError(null, "the snapshot does not match its SHA-256");
}

/** Imports an etcd database. The file must stay open, because the store reads its values from it. Throws RaftKvError. */
export function importDatabase(bolt: BoltReader, progress: ImportProgressCallback): SnapshotContent {
  checkSchema(bolt);
  // Use 1 if the index or the term is missing. A new etcd member has stored no index, and a restore by etcd 3.4 stores
  // no term.
  const position = {
    index: Math.max(1, readBucketUint64(bolt, BUCKETS.meta, KEYS_IN_META_BUCKET.index)),
    term: Math.max(1, readBucketUint64(bolt, BUCKETS.meta, KEYS_IN_META_BUCKET.term)),
  };
  const [auth, store] = [importAuthState(bolt), new RevisionStore()];
  for (const { id, ttlSeconds, remainingSeconds } of readEtcdLeases(bolt)) {
    store.leases.grant(id, ttlSeconds);
    store.leases.setRemainingSeconds(id, remainingSeconds);
  }
  let [indexedBytes, copiedBytes] = [0, 0];
  importKeys(bolt, store, {
    onSegmentIndexed: (bytes) => progress("reading", (indexedBytes += bytes), bolt.file.size),
    onValueBytesCopied: (bytes) => {
      // A restore may create several servers, and copies all segments for each. The progress restarts at 0 for each
      // server.
      copiedBytes = (copiedBytes + bytes) % store.segments.totalBytes;
      progress("copying", copiedBytes, store.segments.totalBytes);
    },
  });
  const state: KvState = {
    appliedIndex: position.index,
    store,
    retryWindow: new RetryWindow(RETRY_WINDOW_CAPACITY_IN_WRITES),
    auth,
    clusterInfo: initialClusterInfo(MAX_SUPPORTED_CLUSTER_VERSION),
  };
  // This checksum covers every key and value indirectly, because the sections contain the checksum of each segment.
  let checksum = 0;
  for (const section of encodeStateSections(state)) checksum = crc32(section, checksum);
  const { size } = bolt.file;
  return {
    clusterId: CLUSTER_ID_FOR_IMPORTED_DATABASE,
    info: { position, totalBytes: size, checksum: checksumText(checksum) },
    configuration: [],
    state,
    segmentList: {
      segments: store.segments.all().map((each) => each.info()),
      oldestChangeRevision: store.oldestChangeRevision,
    },
    fileSizeAndChecksum: { size, checksum },
  };
}

/** Throws RaftKvError unless the file has etcd's buckets and a supported storage version. */
export function checkSchema(bolt: BoltReader): void {
  const lacking = NEEDED_BUCKETS.find((bucket) => !bolt.has(bucket));
  if (lacking !== undefined)
    throw bolt.corruptionError(
      null,
      `this is not a database of etcd, or it is damaged: it has no bucket "${lacking}"`,
    );
  const version =
    bolt.get(BUCKETS.meta, KEYS_IN_META_BUCKET.storageVersion)?.value.toString("latin1") ?? "3.5.0";
  const minor = /^3\.(\d+)\./.exec(version)?.[1];
  if (minor === undefined || Number(minor) > MAX_ETCD_MINOR_VERSION) {
    const found = JSON.stringify(version.slice(0, 20));
    throw unusableFileError(
      bolt.path,
      `etcd ${found} wrote it; this raftkv reads the files of 3.4 to 3.${MAX_ETCD_MINOR_VERSION}`,
    );
  }
}

/** Yields all leases. Throws RaftKvError if one is corrupt. */
export function* readEtcdLeases(bolt: BoltReader): Generator<EtcdLease, void, void> {
  for (const item of bolt.items(BUCKETS.lease)) {
    const { id, ttlSeconds, remainingSeconds } = decodeBoltItemValue(bolt, item, decodeLease);
    const fits = item.key.length === 8 && item.key.readBigInt64BE() === id && id !== NO_LEASE;
    if (!fits || !isNonNegativeInteger(ttlSeconds))
      throw bolt.corruptionError(item.valueFileOffset, "this lease is damaged");
    yield { id, ttlSeconds, remainingSeconds };
  }
}

interface EtcdLease {
  readonly id: LeaseId;
  readonly ttlSeconds: number;
  /** The remaining TTL at the last lease checkpoint, or 0 if there was none. */
  readonly remainingSeconds: number;
}

function decodeLease(cursor: MessageCursor): EtcdLease {
  const lease = new ProtoFields(cursor);
  return {
    id: lease.bigIntegerField(1),
    ttlSeconds: lease.integerField(2),
    remainingSeconds: lease.integerField(3),
  };
}
