/**
 * Reads the data directory of a stopped etcd member, without changing it.
 *
 *   member/snap/db        the database (schema.ts)
 *   member/snap/*.snap    Raft snapshots: the members, and the keys of the v2 API
 *   member/wal/*.wal      the log (wal.ts), unless --wal-dir places it elsewhere
 *
 * etcd acknowledges a write once it is in the log, and commits its database later. The database is therefore used only
 * if it reflects every log entry. That includes entries that look uncommitted, because another member may know that
 * they are committed. Writes that etcd rejected because of a fence (fence.ts) are ignored.
 */
import { RaftKvError } from "../base/errors.ts";
import { clusterInfoAfter, type MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { KvState } from "../engine/kv/state/kv-state.ts";
import { closeOnError, type FileSystem } from "../engine/storage/fs/file-system.ts";
import { BoltReader } from "./bbolt/reader.ts";
import { readMemberIdsOfCorruptionAlarms, possiblyUnappliedChanges } from "./fence.ts";
import { importMembers, isMemberIdInDatabase } from "./import-members.ts";
import { isAuthEnabledIn } from "./import-users.ts";
import { importDatabase, type ImportProgressCallback } from "./import.ts";
import {
  compactedRevisionIn,
  hasUnfinishedBump,
  readBucketUint64,
  type HexMemberOrClusterId,
} from "./items.ts";
import { ETCD_MEMBER_DIRECTORY } from "./member-directory.ts";
import { readRaftSnapshot, type RaftSnapshot } from "./raft-snapshot.ts";
import { mergeRaftkvBucket } from "./raftkv-bucket.ts";
import { BUCKETS, KEYS_IN_META_BUCKET } from "./schema.ts";
import { listWalFiles, readEtcdWal, type EtcdLog } from "./wal.ts";

const MIGRATE_BY_SNAPSHOT_ADVICE =
  'stop its clients, run "etcdctl snapshot save FILE", and start each member of RaftKV with an empty --data-dir and --restore FILE';
const ADVICE_IF_INTACT = `etcd still starts on its files. Start it, ${MIGRATE_BY_SNAPSHOT_ADVICE}`;
const ADVICE_IF_FENCED =
  'etcd still starts on its files. Start it, lift its fence with "raftkv follow fence ENDPOINTS --abort", put a key, raise the fence again, and stop etcd with SIGTERM';
const ADVICE_IF_CORRUPT = `The files are unchanged, but etcd may not start on them either. Restore a backup, or start etcd at a sound member, ${MIGRATE_BY_SNAPSHOT_ADVICE}`;

/** Returns the error that explains why an etcd data directory was not converted, and what the operator can do. */
export function cannotConvertDirectoryError(
  directory: string,
  why: string,
  advice: string = ADVICE_IF_INTACT,
): RaftKvError {
  const message = `${directory} has files of etcd, which were not converted: ${why}. ${advice}`;
  return new RaftKvError("failedPrecondition", message);
}

export interface EtcdDirectory extends AsyncDisposable {
  readonly path: string;
  readonly databasePath: string;
  readonly clusterId: HexMemberOrClusterId;
  readonly memberId: HexMemberOrClusterId;
  /** All members of the etcd cluster, including this one. */
  readonly members: ReadonlyMap<HexMemberOrClusterId, MemberAttributes>;
  /** Whether the directory has keys of etcd's v2 API, which are not converted. */
  readonly hasV2Keys: boolean;
  readonly isAuthEnabled: boolean;
  /** Whether etcd's writes are blocked by a fence (fence.ts). The converted cluster has no fence. */
  readonly areWritesFenced: boolean;
  /** Whether etcdutl has restored these files without --bump-revision, and etcd has not served them since. */
  readonly isRestoredWithoutBump: boolean;
  /** Whether etcd updates its consistent index for every applied log entry. That is true from etcd 3.5 on. */
  readonly hasExactConsistentIndex: boolean;
  /** Throws if the log has a write that the database lacks. */
  requireWalFullyApplied(): void;
  /**
   * Imports etcd's state. Values are read from the database on demand, so they are available only until this object is
   * disposed. Rejects with RaftKvError.
   */
  readState(progress: ImportProgressCallback): Promise<KvState>;
  /** Rejects if etcd has written anything since the directory was opened. */
  requireUnchanged(): Promise<void>;
}

/**
 * Opens the data directory of a stopped etcd. `logDirectory` is its --wal-dir. Rejects with RaftKvError "io", or with
 * "failedPrecondition" and advice on migrating by snapshot.
 */
export async function openEtcdDirectory(
  fs: FileSystem,
  path: string,
  logDirectory?: string,
): Promise<EtcdDirectory> {
  const etcd = await inspectEtcdDirectory(fs, path, logDirectory);
  try {
    etcd.requireWalFullyApplied();
    return etcd;
  } catch (error) {
    await etcd[Symbol.asyncDispose]();
    throw error;
  }
}

/** Like `openEtcdDirectory`, but accepts a database that is behind its WAL, as it is while etcd runs. */
export async function inspectEtcdDirectory(
  fs: FileSystem,
  path: string,
  logDirectory: string = `${path}/${ETCD_MEMBER_DIRECTORY}/wal`,
): Promise<EtcdDirectory> {
  const databasePath = `${path}/${ETCD_MEMBER_DIRECTORY}/snap/db`;
  const file = await fs.openRead(databasePath);
  if (file === null) throw cannotConvertDirectoryError(path, `${databasePath} is missing`, ADVICE_IF_CORRUPT);
  const refuse = (error: unknown): never => {
    const isOfContent =
      error instanceof RaftKvError && ["corruption", "invalidArgument"].includes(error.code);
    throw isOfContent ? cannotConvertDirectoryError(path, error.message, ADVICE_IF_CORRUPT) : error;
  };
  return closeOnError(file, async (): Promise<EtcdDirectory> => {
    const bolt = new BoltReader(databasePath, file);
    const logFiles = await listWalFiles(fs, logDirectory);
    if (logFiles.length === 0)
      throw cannotConvertDirectoryError(
        path,
        `${logDirectory} has no log; if it is elsewhere, give --wal-dir`,
        ADVICE_IF_CORRUPT,
      );
    const appliedIndex = readBucketUint64(bolt, BUCKETS.meta, KEYS_IN_META_BUCKET.index);
    const log = await readEtcdWal(fs, logFiles, appliedIndex);
    // Before etcd 3.6, the members' names and URLs must be read from the .snap file. From 3.6 on, etcd itself reads
    // them from its database.
    const needsSnapshotFile = bolt.get(BUCKETS.meta, KEYS_IN_META_BUCKET.storageVersion) === null;
    const snapshot = await readRaftSnapshot(
      fs,
      `${path}/${ETCD_MEMBER_DIRECTORY}/snap`,
      log,
      needsSnapshotFile,
    );
    const members = importMembers(bolt, log, snapshot);
    if (!members.has(log.memberId))
      throw cannotConvertDirectoryError(
        path,
        `member ${log.memberId} is not in its cluster`,
        ADVICE_IF_CORRUPT,
      );
    const fences = readMemberIdsOfCorruptionAlarms(bolt);
    if (!fences.every((id) => wasNeverMemberId(id, bolt, log, snapshot)))
      throw cannotConvertDirectoryError(path, "its cluster has the alarm CORRUPT", ADVICE_IF_CORRUPT);
    const recordsEveryEntry = bolt.get(BUCKETS.meta, KEYS_IN_META_BUCKET.term) !== null;
    return {
      path,
      databasePath,
      clusterId: log.clusterId,
      memberId: log.memberId,
      members,
      hasV2Keys: log.hasV2Keys || snapshot.hasV2Keys,
      isAuthEnabled: isAuthEnabledIn(bolt),
      areWritesFenced: fences.length > 0,
      // Each member publishes its client URLs before it serves.
      isRestoredWithoutBump:
        members.values().every(({ clientUrls }) => clientUrls.length === 0) && !hasUnfinishedBump(bolt),
      hasExactConsistentIndex: recordsEveryEntry,
      requireWalFullyApplied() {
        try {
          const later = possiblyUnappliedChanges(log.changes, appliedIndex, fences);
          const lacking =
            snapshot.index > appliedIndex
              ? snapshot.index
              : findWalIndexMissingFromDatabase(bolt, later, log.commitIndex);
          if (lacking === null) return;
          const why = `its log has a write that its database lacks (entry ${lacking}; the database ends at ${appliedIndex})`;
          if (fences.length > 0) throw cannotConvertDirectoryError(path, why, ADVICE_IF_FENCED);
          const hint =
            ". etcd 3.4 does not record a write that changed nothing, so put a key before you stop it";
          throw cannotConvertDirectoryError(path, recordsEveryEntry ? why : why + hint);
        } catch (error) {
          refuse(error);
        }
      },
      async readState(progress) {
        try {
          const imported = importDatabase(bolt, progress);
          // etcdutl may have created this directory from a RaftKV snapshot. The bucket "raftkv" then has passwords and
          // limits that etcd's own buckets cannot hold.
          const { auth, clusterInfo } = (await mergeRaftkvBucket(bolt, imported)).state;
          return {
            ...imported.state,
            auth,
            clusterInfo: clusterInfoAfter("conversion", clusterInfo),
          };
        } catch (error) {
          return refuse(error);
        }
      },
      async requireUnchanged() {
        const isSame =
          !bolt.hasChangedSinceOpen() &&
          (await listWalFiles(fs, logDirectory)).at(-1) === log.endPosition.path;
        if (!isSame || (await hasWalGrown(fs, log)))
          throw cannotConvertDirectoryError(path, "etcd is still writing to them");
      },
      // The file was only read, so a failure to close it loses nothing.
      [Symbol.asyncDispose]: () => file.close().catch(() => {}),
    };
  }).catch(refuse);
}

/**
 * Returns the index of a WAL entry whose effect is missing from the database, or null. `later` holds the candidates,
 * which all lie after the database's consistent index. etcd may have applied them nevertheless, because etcd 3.4
 * advances that index only for changes of keys and users.
 */
function findWalIndexMissingFromDatabase(
  bolt: BoltReader,
  later: EtcdLog["changes"],
  commitIndex: number,
): number | null {
  const leases = new Set(Array.from(bolt.items(BUCKETS.lease), ({ key }) => key.toString("hex")));
  /**
   * The entries are compared with the database from the newest to the oldest. This set holds the leases seen so far. An
   * older grant of one of these leases need not show in the database, because the newer entry supersedes it. An older
   * revoke must still be compared, because it also deletes the lease's keys.
   */
  const decided = new Set<bigint>();
  const has = (change: EtcdLog["changes"][number]): boolean => {
    if (change.kind === "compaction") return change.revision <= compactedRevisionIn(bolt);
    if (change.kind === "enableAuth") return isAuthEnabledIn(bolt);
    // Alarms are not converted, so it does not matter whether the database has this one.
    if (change.kind === "alarm") return true;
    // The database need not have a member's published name and URLs, because import-members.ts reads them from the WAL.
    if (change.kind === "published") return true;
    if (change.kind === "member")
      return (
        change.index <= commitIndex &&
        (change.changeType !== "addLearner" || isMemberIdInDatabase(bolt, change.id))
      );
    if (change.kind !== "lease") return false;
    if (decided.has(change.id) && change.isGrant) return true;
    decided.add(change.id);
    return leases.has(BigInt.asUintN(64, change.id).toString(16).padStart(16, "0")) === change.isGrant;
  };
  return later.findLast((change) => !has(change))?.index ?? null;
}

/**
 * Returns whether the member id in a CORRUPT alarm never belonged to a member. Such an alarm was raised on purpose, as
 * a fence against writes. A real alarm names a member, or 0.
 */
function wasNeverMemberId(
  id: HexMemberOrClusterId,
  bolt: BoltReader,
  log: EtcdLog,
  snapshot: RaftSnapshot,
): boolean {
  const logged = log.changes.flatMap((change) => (change.kind === "member" ? [change.id] : []));
  const known = ["0", ...snapshot.learnerFlagsByMemberId.keys(), ...snapshot.removedMemberIds, ...logged];
  return !known.includes(id) && !isMemberIdInDatabase(bolt, id);
}

async function hasWalGrown(fs: FileSystem, { endPosition }: EtcdLog): Promise<boolean> {
  const file = await fs.openRead(endPosition.path);
  if (file === null) return true;
  const next = await file.read(endPosition.offset, 8).finally(() => file.close());
  return next.some((byte) => byte !== 0);
}
