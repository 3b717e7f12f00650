/**
 * Discards a follower's files and rejoins the cluster, if the disk cannot hold both those files and the leader's
 * snapshot (rules I9, P9). outgrown-disk.ts makes that decision, after verifying that every value of the leader's
 * snapshot is intact (rule P15).
 */

import { describeError, nullIfRaftKvError } from "../../../base/errors.ts";
import type { Node } from "../../../engine/node/node.ts";
import type { Configuration } from "../../../engine/raft/configuration.ts";
import { retryingFileSystem } from "../../../engine/storage/fs/retrying-file-system.ts";
import { NeedsRestartError } from "../../../base/process/needs-restart.ts";
import { resetFilesForRejoin } from "../../../engine/storage/rebuild/rebuild.ts";
import { isSegmentFile, serverPaths } from "../../../engine/storage/server-files.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import { probeAll } from "../../../net/probe.ts";
import { bytesFreeIfDirectoryDeleted, freeDiskBytes } from "../../disk-sizes.ts";
import type { MemberFiles } from "../../files.ts";
import type { MemberComponents } from "../../options.ts";
import { whileHoldingPort } from "./new-server.ts";
import { waitUntilFilesMustBeDiscarded, type FullDiskRecoveryDependencies } from "./outgrown-disk.ts";
import { planRejoin } from "./rejoin.ts";
import { verifyLeaderCheckpoint } from "../../set-aside-keeper.ts";
import {
  deleteSetAsideDirectory,
  listSetAsideDirectories,
} from "../../../engine/storage/rebuild/set-aside.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";

const STATUS_TIMEOUT_MS = 2000;
const NO_SPACE_MESSAGE = "the leader's snapshot does not fit beside the files of this member";

/**
 * Checks periodically whether this member must discard its files to make space for the leader's snapshot. If so, calls
 * `halt`, discards the files, and rejects with NeedsRestartError so that the process restarts. Resolves when `stop` is
 * aborted.
 */
export async function rejoinIfSnapshotCannotFit(
  process: MemberComponents,
  member: MemberFiles,
  node: Node,
  stop: AbortSignal,
  halt: () => Promise<void>,
): Promise<void> {
  const { options, log, system } = process;
  const voters = (): Configuration => node.status().configuration.filter(({ voter }) => voter);
  const verifiedSegments = new Set<string>();
  const follower: FullDiskRecoveryDependencies = {
    verifyLeaderCheckpoint: async () =>
      (await verifyLeaderCheckpoint(process, member, node, verifiedSegments).catch(nullIfRaftKvError)) ===
      true,
    clock: system.clock,
    diskSpace: member.diskSpace,
    startedWithoutData: node.status().abstains,
    appliedIndex: () => node.appliedIndex,
    voterCount: () => voters().length,
    freeBytes: async () => (await freeDiskBytes(system, options.stateDirectory)) ?? Infinity,
    bytesFreeIfFilesDiscarded: () =>
      bytesFreeIfDirectoryDeleted(system, serverPaths(options.stateDirectory, options.id).directory),
    fetchStatusesOfOtherVoters: () => {
      const others = voters().filter(({ id }) => id !== options.id);
      return probeAll(process, others, member.identity.clusterId, STATUS_TIMEOUT_MS);
    },
    onCannotDiscardFiles: (reason) => log.error(`${NO_SPACE_MESSAGE}, and it keeps them`, { reason }),
  };
  if (!(await waitUntilFilesMustBeDiscarded(follower, stop))) return;
  const members = voters();
  const outcome = await halt()
    .then(() => discardFilesAndRejoin(process, member, members))
    .then(
      () => "it has given them up, and rejoins",
      (error: unknown) => `it could not give them up: ${describeError(error)}`,
    );
  throw new NeedsRestartError(`${NO_SPACE_MESSAGE}: starting again`, outcome);
}

async function discardFilesAndRejoin(
  process: MemberComponents,
  { fs: plainFs, identity: { clusterId, formerClusters } }: MemberFiles,
  members: Configuration,
): Promise<void> {
  const { id, stateDirectory, peerListenOptions } = process.options;
  const files = serverPaths(stateDirectory, id);
  // If a write finds the disk full, delete segment files to make space. No data is lost, because outgrown-disk.ts has
  // verified that the leader's snapshot is intact. After a crash, the next start detects the missing segments as
  // damage.
  const fs = retryingFileSystem(plainFs, async (error) => {
    const name = (await plainFs.listDirectory(files.directory))?.find(isSegmentFile);
    if (name === undefined) throw error;
    await removeFile(plainFs, `${files.directory}/${name}`, "verifiedCopy");
  });
  const server = { ...process, ...peerListenOptions, fs, id, stateDirectory };
  const kept = new Set(process.incidents.setAsideDirsForOperatorReview().map(({ path }) => path));
  // The users go with the files, so act as if authentication were enabled.
  const knownState = { isAuthEnabled: true, members };
  const lock = await takeLock(plainFs, files, id);
  try {
    await whileHoldingPort({ ...server, knownState }, async () => {
      const { identity, hardState } = await planRejoin(server, { clusterId, members });
      await resetFilesForRejoin(
        fs,
        files,
        { ...identity, ...(formerClusters ? { formerClusters } : {}) },
        hardState,
      );
      for (const aside of await listSetAsideDirectories(fs, files))
        if (!kept.has(aside.stateDir)) await deleteSetAsideDirectory(fs, aside, "verifiedCopy");
    });
  } finally {
    await lock.release();
  }
}
