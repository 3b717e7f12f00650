/** Opens the files of a starting member, and repairs them if necessary. */
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { NodeDependencies } from "../engine/node/node-parts.ts";
import { bytesPerLogFileOnSmallDisk } from "../engine/node/maintenance/disk-policy.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";
import { DiskSpace } from "../engine/node/maintenance/disk-space.ts";
import type { Logger } from "../base/observability/logger.ts";
import { DiskReserve } from "../engine/storage/fs/reserve.ts";
import { serverPaths, ADDRESS_CONFLICT_MARKER_FILE, END_MARK_FILE } from "../engine/storage/server-files.ts";
import { openServerStorage } from "../engine/storage/server-storage.ts";
import type { RecoveredStorage } from "../engine/storage/storage.ts";
import { ForcedStartMarker } from "./lifecycle/facts/force-mark.ts";
import { loadStartupAuthState } from "./lifecycle/steps/saved-users.ts";
import type { MemberComponents } from "./options.ts";
import { freeDiskBytes } from "./disk-sizes.ts";
import {
  guardAgainstReplacedDirectories,
  type DirectoryBoundFileSystem,
} from "../engine/storage/fs/pinned-file-system.ts";
import { syncDirectoryUntilFailure } from "../engine/storage/fs/failed-syncs.ts";
import { RaftKvError } from "../base/errors.ts";
import { countRebuilds } from "../engine/storage/rebuild/damaged-files.ts";
import { unmarkDamaged } from "../engine/storage/rebuild/damage.ts";
import { openRewoundMark, removeRewoundMark } from "../engine/storage/copies/rewound-mark.ts";
import { HISTORY_NOT_KEPT_ERROR } from "../engine/storage/rebuild/kept-history.ts";
import { removeFile } from "../engine/storage/fs/removal.ts";
import { rebuildIfDamaged, replaceFilesOfEarlierIncarnation } from "./lifecycle/steps/rebuilding.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { NO_COPY_RECOVERY, recoverIfFilesWereCopied } from "./lifecycle/steps/copied-member.ts";
import { loadTokenSecrets, type SavedTokenSecrets } from "../engine/storage/users-file.ts";
import type { FilesCondition } from "./lifecycle/model/facts.ts";

export interface MemberFiles extends Pick<
  NodeDependencies,
  "storage" | "recovered" | "diskSpace" | "reserve" | "rewound"
> {
  readonly fs: DirectoryBoundFileSystem;
  /** A view of `fs` whose I/O is left out of the disk metrics. */
  readonly unmeteredFs: FileSystem;
  readonly savedTokenSecrets: SavedTokenSecrets;
  readonly identity: ServerIdentity;
  /** The users and roles with the highest auth revision among those saved in the state directory. Null if they are damaged. */
  readonly savedAuthState: AuthState | null;
}

/**
 * Opens the files, after a repair if necessary. `onWaiting` is called while a repair waits for other members. Rejects
 * with RaftKvError: "failedPrecondition" or "corruption" when the
 * files cannot be used, and "io" when one cannot be opened.
 */
export async function openMemberFiles(
  server: MemberComponents,
  condition: FilesCondition,
  onWaiting: () => void,
): Promise<MemberFiles> {
  const { options, fsyncMonitor, metrics, system } = server;
  const { id, stateDirectory, peerListenOptions } = options;
  const files = serverPaths(stateDirectory, id);
  const plainFs = system.createFileSystem((path) =>
    path.endsWith(END_MARK_FILE)
      ? null
      : fsyncMonitor.addFsyncMonitoringToMeter(path, metrics.engineMetrics.meterForFile(path)),
  );
  const guardedFs = guardAgainstReplacedDirectories(plainFs, [stateDirectory, files.directory]);
  const fs = { ...guardedFs, syncDirectory: syncDirectoryUntilFailure(guardedFs) };
  const reserve = new DiskReserve(
    fs,
    files.directory,
    () => freeDiskBytes(system, stateDirectory),
    system.tuning.reserveUnitBytes,
  );
  const damaged = {
    ...server,
    ...peerListenOptions,
    fs: reserve.wrapToUseReserveWhenFull(fs),
    filePaths: files,
    id,
    stateDirectory,
    onWaitingForPeers: onWaiting,
  };
  metrics.repairs.setRebuildCount(await countRebuilds(fs, files));
  const isRetired = condition === "retired";
  if (isRetired) {
    await replaceFilesOfEarlierIncarnation(damaged);
    server.incidents.recordRestoreWithoutEffect("retired");
  }
  const copy = isRetired ? NO_COPY_RECOVERY : await recoverIfFilesWereCopied(damaged);
  if (condition === "damaged") await rebuildIfDamaged(damaged);
  await unmarkDamaged(fs, files);
  // Most damage shows only when the files are opened.
  const opened = await openStorageFiles(server, fs, reserve).catch(async (error: unknown) => {
    if (!(error instanceof RaftKvError) || isRetired || !(await rebuildIfDamaged(damaged))) throw error;
    return openStorageFiles(server, fs, reserve);
  });
  reportRecoveredStorage(server.log, opened.recovered, copy.isRecovered);
  if (options.keepsRevisions) await removeRewoundMark(fs, files);
  const mark = await openRewoundMark(fs, files, (error) =>
    server.log.error(HISTORY_NOT_KEPT_ERROR, { error }),
  );
  const waitsForIntactVoters = mark?.isNewCopy === true && !copy.lacksVoters;
  return { ...opened, rewound: mark && { waitsForIntactVoters, removeMark: mark.remove } };
}

async function openStorageFiles(
  server: MemberComponents,
  fs: DirectoryBoundFileSystem,
  reserve: DiskReserve,
): Promise<MemberFiles> {
  const { system } = server;
  const { id, stateDirectory, intent } = server.options;
  const diskSpace = new DiskSpace(system.clock);
  const { storage, recovered } = await openServerStorage(fs, stateDirectory, id, {
    whenFull: (error) => diskSpace.waitToRetryWrite(error),
    reserve,
    windowBytes: 0,
    thisStart: {
      toVersion: system.tuning.maxSupportedClusterVersion?.() ?? MAX_SUPPORTED_CLUSTER_VERSION,
      sinceMs: Math.floor(system.nowEpochMs()),
    },
    maxLogFileBytes:
      system.tuning.maxLogFileBytes ??
      bytesPerLogFileOnSmallDisk((await system.diskSize(stateDirectory))?.totalBytes ?? 0),
  });
  const mark = new ForcedStartMarker(fs, stateDirectory, id);
  if (intent.kind === "automatic" || intent.forceNewCluster === null) await mark.clear();
  server.incidents.forceNewClusterMarkerPath =
    [new ForcedStartMarker(fs, stateDirectory, "frontend"), mark].find(({ exists }) => exists)?.path ?? "";
  const claimed = `${serverPaths(stateDirectory, id).directory}/${ADDRESS_CONFLICT_MARKER_FILE}`;
  if (fs.exists(claimed)) await removeFile(fs, claimed, "noData");
  const { identity } = recovered;
  const saved = await loadStartupAuthState(server, reserve.wrapToUseReserveWhenFull(fs), recovered);
  createSecret(server);
  const pinned = [stateDirectory, serverPaths(stateDirectory, id).directory];
  const unmeteredFs = {
    ...guardAgainstReplacedDirectories(system.createFileSystem(), pinned),
    syncDirectory: (path: string) => fs.syncDirectory(path),
  };
  unmeteredFs.throwIfDirectoryReplaced();
  return {
    fs,
    unmeteredFs,
    storage,
    recovered,
    diskSpace,
    reserve,
    identity,
    savedAuthState: saved,
    savedTokenSecrets: await loadTokenSecrets(fs, stateDirectory),
  };
}

/** Creates the shared secret. A failure, as on a full disk, is only logged, because the server can serve without it. */
function createSecret({ system, log, clusterSecretPath }: MemberComponents): void {
  try {
    system.secretFileOperations.create(clusterSecretPath);
  } catch (error) {
    log.warn("servers and commands on this machine cannot prove that they belong to the cluster", { error });
  }
}

function reportRecoveredStorage(
  log: Logger,
  { identity, hardState, snapshot, log: found, descriptionsOfRepairs }: RecoveredStorage,
  isCopy: boolean,
): void {
  for (const repair of descriptionsOfRepairs) log.warn("repaired", { repair }, "repaired");
  log.info("recovered", {
    ...hardState,
    snapshotIndex: snapshot?.info.position.index ?? 0,
    firstLogIndex: found.base.index + 1,
    lastLogIndex: (found.entries.at(-1) ?? found.base).index,
    clusterId: identity.clusterId,
  });
  const { abstainsUntil } = hardState;
  if (hardState.hasLostEnd === true && !isCopy)
    log.error(
      "the log has lost its end: this member abstains until a leader has sent those entries again. Start all members",
      { abstainsUntil },
      "damage",
    );
  else if (abstainsUntil !== null) log.warn("does not vote until the log has caught up", { abstainsUntil });
}
