/** The input of a restore: a snapshot file, or a point of an archive. */
import { RaftKvError } from "../base/errors.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import type { KvState } from "../engine/kv/state/kv-state.ts";
import type { ImportProgressCallback } from "../etcd-files/import.ts";
import { openArchivedState } from "./archive/archived-state.ts";
import type { RestoreTargetPoint } from "./archive/choice.ts";
import type { ArchivePosition } from "./archive/layout.ts";
import type { ArchiveReadContext } from "./archive/replay.ts";
import { readBackupFile } from "./backup-file.ts";
import type { ObjectStore } from "./objects/object-store.ts";
import { historyId } from "./archive/coverage-text.ts";
import type { SnapshotInfo } from "../engine/storage/snapshot/snapshot-stream.ts";

export interface ArchiveSource {
  /**
   * Opens the archive. It is opened lazily, because a member that already has data must start even if the archive is
   * unreachable.
   */
  readonly open: (signal?: AbortSignal) => Promise<ObjectStore>;
  /** The value of --from-cluster, which selects one of the archive's clusters; null to choose automatically. */
  readonly clusterId: string | null;
  /** The point to restore; null for the latest state. */
  readonly restorePoint: RestoreTargetPoint | null;
}

export interface RestoreSource extends AsyncDisposable {
  readonly info: Pick<SnapshotInfo, "position">;
  readonly state: KvState;
  /** Identifies the restored state. Members that restore the same state compute the same identity. */
  readonly restoredStateId: string;
  /** The archive position that was restored; null for a snapshot file. */
  readonly archived: (ArchivePosition & { readonly clusterId: string }) | null;
  readonly warnings: readonly string[];
}

/** Opens a snapshot file for a restore. Rejects with RaftKvError. */
export async function openSnapshotSource(
  fs: FileSystem,
  path: string,
  progress?: ImportProgressCallback,
): Promise<RestoreSource> {
  const backup = await readBackupFile(fs, path, progress);
  const { isStandby, standby } = backup.state.clusterInfo;
  if (isStandby && standby?.loads === 0) {
    await backup[Symbol.asyncDispose]();
    throw new RaftKvError("failedPrecondition", `${path} is of a standby that had not loaded its source yet`);
  }
  const name = `snapshot ${backup.info.position.index}/${backup.info.checksum}`;
  return { ...backup, restoredStateId: name, archived: null, warnings: [] };
}

/** Restores a point of an archive. Rejects with RaftKvError. */
export async function openArchiveSource(
  { open, clusterId, restorePoint }: ArchiveSource,
  reading: Omit<ArchiveReadContext, "store">,
): Promise<RestoreSource> {
  const { replay, warnings } = await openArchivedState(
    { ...reading, store: await open() },
    clusterId,
    restorePoint,
  );
  const archived = { ...replay.appliedPosition, clusterId: replay.base.clusterId };
  return {
    info: { position: replay.snapshotHeader.position },
    state: replay.stateMachine.state,
    restoredStateId: `entry ${archived.index} (revision ${archived.revision}) of archived cluster ${historyId(replay.base)}`,
    archived,
    warnings,
    [Symbol.asyncDispose]: () => replay[Symbol.asyncDispose](),
  };
}
