/**
 * Implements --force-new-cluster for a state directory that a frontend supervises:
 *
 *   1. Stop the servers. The one with the most complete log, the survivor, becomes a one-member cluster
 *      (server/lifecycle/steps/forcing.ts).
 *   2. Set the other servers' files aside, so that their ids can be used for new members.
 *   3. Write the new cluster to cluster.json.
 *
 * After step 1, the survivor's state file lists the old cluster in `formerClusters`. A starting frontend looks for
 * that, and runs steps 2 and 3 if they are still due. This completes the procedure after a crash, or after `raftkv
 * --mode server --force-new-cluster`.
 */
import { RaftKvError } from "../../base/errors.ts";
import { fillDefaultAddresses } from "../../routing/calls/cluster.ts";
import { MemberAddressBook } from "../../net/member-addresses.ts";
import type { Config } from "../../base/config/config.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { decodeStateFile } from "../../engine/storage/state-file.ts";
import { findBestSurvivor, serversWithStateFile } from "../../engine/storage/recovery/stopped-server.ts";
import { usersPath } from "../../engine/storage/users-file.ts";
import { ForcedStartMarker } from "../../server/lifecycle/facts/force-mark.ts";
import { readClusterRecord } from "./cluster-record.ts";
import type { LocalServers } from "./local-servers.ts";
import { serversWithFiles, setServerAside } from "./stopped-servers.ts";
import { readRequiredFile } from "../../engine/storage/recovery/log-recovery.ts";
import { removeFile } from "../../engine/storage/fs/removal.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import type { ForceNewClusterIntent } from "../../server/lifecycle/model/intent.ts";
import { forceNewCluster } from "../../server/lifecycle/steps/forcing.ts";

/**
 * Carries out --force-new-cluster. Call it even if the flag is not given (`forced` is null), because it also finishes a
 * --force-new-cluster that an earlier start did not complete. The caller must hold the frontend lock. Errors come from
 * findBestSurvivor, forceNewCluster and setServerAside.
 */
export async function runPendingForceNewClusterSteps(
  local: LocalServers,
  config: Config,
  forced: ForceNewClusterIntent | null,
  graceMs: number,
): Promise<void> {
  const { fs, stateDirectory, logger } = local;
  const mark = new ForcedStartMarker(fs, stateDirectory, "frontend");
  if (forced === null) await mark.clear();
  else {
    await mark.throwIfRefusedBefore();
    if (mark.exists) mark.warnFlagIgnored(logger);
    else await forceNewClusterFromBestSurvivor(local, config, mark, forced, graceMs);
  }
  await switchToSurvivorsNewCluster(local, graceMs);
}

async function forceNewClusterFromBestSurvivor(
  local: LocalServers,
  config: Config,
  mark: ForcedStartMarker,
  { revisionBump }: ForceNewClusterIntent,
  graceMs: number,
): Promise<void> {
  const { fs, stateDirectory, logger } = local;
  if ((await serversWithFiles(fs, stateDirectory)).length === 0)
    return mark.ignoreForceFlagAtFirstStart(logger);
  await local.processes.terminateAll(graceMs);
  const { id, unreadableServerReasons } = await findBestSurvivor(fs, stateDirectory);
  for (const reason of unreadableServerReasons) logger.warn("the files of a server are not used", { reason });
  await forceNewCluster(
    {
      fs,
      stateDirectory,
      id,
      addresses: new MemberAddressBook(config, []),
      authenticator: local.authenticator,
      log: logger,
      system: { nowEpochMs: Date.now },
    },
    mark,
    revisionBump,
    crypto.randomUUID(),
    null,
  );
}

async function switchToSurvivorsNewCluster(local: LocalServers, graceMs: number): Promise<void> {
  const { fs, stateDirectory, logger } = local;
  const record = await readClusterRecord(fs, stateDirectory);
  const identities = await readIntactIdentities(local);
  const [survivor] = identities
    .filter(({ formerClusters }) =>
      record === null ? formerClusters !== undefined : formerClusters?.includes(record.clusterId),
    )
    .toSorted((a, b) => (b.formerClusters?.length ?? 0) - (a.formerClusters?.length ?? 0));
  if (survivor === undefined || record?.state === "starting") return;
  const { clusterId } = survivor;
  const isMember = (id: MemberId): boolean =>
    identities.some((identity) => identity.serverId === id && identity.clusterId === clusterId);
  const running = await local.processes.listRunningServers();
  for (const server of running) if (!isMember(server.id)) await local.processes.terminate(server, graceMs);
  for (const id of await serversWithFiles(fs, stateDirectory)) {
    if (isMember(id)) continue;
    // A former member's users file also holds the former cluster's key for signing tokens. Delete the file, so that the
    // frontend does not verify tokens with that key. No user is lost, because the survivor has its own copy.
    await removeFile(fs, usersPath(stateDirectory, id), "requested");
    const oldFiles = await setServerAside(fs, stateDirectory, id, new Date());
    if (oldFiles !== null) logger.info("a server of the former cluster is set aside", { id, oldFiles });
  }
  // If cluster.json is missing, do not create it from `survivor.members`. That list dates from --force-new-cluster, and
  // the cluster may have grown since. lost-record.ts finds the members from all state files instead.
  if (record === null) return;
  await local.saveClusterRecord({
    clusterId,
    members: fillDefaultAddresses(survivor.members, local.addressOf),
  });
}

/**
 * Returns the identities in the servers' state files, and skips files that are damaged or in format 1. Skipping them
 * cannot hide the survivor of --force-new-cluster, because that operation writes a new state file in a later format.
 */
async function readIntactIdentities({
  fs,
  stateDirectory,
}: LocalServers): Promise<readonly ServerIdentity[]> {
  const identities: ServerIdentity[] = [];
  for (const id of await serversWithStateFile(fs, stateDirectory)) {
    const { stateFile } = serverPaths(stateDirectory, id);
    try {
      identities.push(decodeStateFile(stateFile, await readRequiredFile(fs, stateFile)).identity);
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
    }
  }
  return identities;
}
