/** Reads the backup with which a member bootstraps its cluster. */
import { isoTimeText } from "../../../backup/archive/coverage-text.ts";
import {
  openArchiveSource,
  openSnapshotSource,
  type ArchiveSource,
  type RestoreSource,
} from "../../../backup/restore-source.ts";
import { stoppingError } from "../../../base/errors.ts";
import { createLogger } from "../../../base/observability/logger.ts";
import { closeOnError } from "../../../engine/storage/fs/file-system.ts";
import {
  revisionAfterGivingUpWrites,
  REUSED_REVISIONS_WARNING,
  type RevisionBump,
} from "../../../engine/kv/revision-jump.ts";
import { systemClock } from "../../system.ts";
import { createImportProgressLogger } from "./import-progress.ts";
import type { MemberSetupContext } from "./new-server.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";

const PROGRESS_LOG_INTERVAL_MS = 2000;

type RestoringMember = Pick<MemberSetupContext, "fs" | "id" | "stateDirectory">;

/**
 * Opens a backup: an archive, or the path of a snapshot. Checks that it can take `bump`, but leaves its revision as it
 * is. Rejects like `openSnapshotSource`, `openArchiveSource` and `revisionAfterGivingUpWrites`.
 */
export async function openBackup(
  member: RestoringMember,
  source: ArchiveSource | string,
  bump: RevisionBump,
  stop: AbortSignal,
): Promise<RestoreSource> {
  const backup = await openSnapshotOrArchive(member, source, stop);
  return closeOnError({ close: async () => backup[Symbol.asyncDispose]() }, async () => {
    revisionAfterGivingUpWrites({ store: backup.state.store }, bump, 0);
    return backup;
  });
}

async function openSnapshotOrArchive(
  { fs, id, stateDirectory }: RestoringMember,
  source: ArchiveSource | string,
  stop: AbortSignal,
): Promise<RestoreSource> {
  const log = createLogger("server", String(id));
  if (typeof source === "string") return openSnapshotSource(fs, source, createImportProgressLogger(log));
  let logAtMs = systemClock.nowMs() + PROGRESS_LOG_INTERVAL_MS;
  const onProgress = (text: string): void => {
    if (stop.aborted) throw stoppingError();
    if (systemClock.nowMs() < logAtMs) return;
    log.info("restoring from an archive", { step: text });
    logAtMs = systemClock.nowMs() + PROGRESS_LOG_INTERVAL_MS;
  };
  // Restore into a subdirectory of the state directory, so that the segments can be renamed into place. First delete
  // any files from an interrupted restore.
  const directory = `${stateDirectory}/restoring_${id}`;
  const remove = async (): Promise<void> => {
    for (const name of (await fs.listDirectory(directory)) ?? [])
      await removeFile(fs, `${directory}/${name}`, "neverUsed");
    await fs.removeDirectory(directory);
  };
  await remove();
  await fs.makeDirectory(directory);
  const backup = await closeOnError({ close: remove }, () =>
    openArchiveSource(source, {
      scratchDirectory: directory,
      writesMovableSegmentFiles: true,
      onProgress,
    }),
  );
  for (const warning of backup.warnings) log.warn(warning);
  return {
    ...backup,
    async [Symbol.asyncDispose]() {
      await backup[Symbol.asyncDispose]();
      await remove();
    },
  };
}

export function reportRestoredBackup(
  { id, journal }: MemberSetupContext,
  path: string,
  { state, archived }: RestoreSource,
  bump: RevisionBump,
): void {
  const log = createLogger("server", String(id));
  const { keyCount: keys, revision } = state.store;
  const origin = archived && {
    fromCluster: archived.clusterId,
    at: archived.timeMs === 0 ? null : isoTimeText(archived.timeMs),
  };
  log.info("restored a backup", { path, keys, revision, ...origin });
  journal?.storeLocally({
    kind: "restored",
    member: id,
    text: `restored a backup, and began at revision ${revision}`,
  });
  if (bump === 0) log.warn(REUSED_REVISIONS_WARNING);
}

/**
 * Returns advice if a peer is restoring a different point of the archive than this server, and "" otherwise. `peers` is
 * the text of the peer's bootstrap settings (`ServerStatus.peers`), which includes its `restoredStateId`.
 */
export function restorePointMismatchAdvice(backup: RestoreSource | null, peers: string): string {
  if (backup === null || backup.archived === null || peers.includes(backup.restoredStateId)) return "";
  const why = "An archive that still grows, or a relative time, gives each member another state";
  return `. This server has ${backup.restoredStateId}. ${why}: start all of them with --at ${backup.archived.revision}`;
}
