import { RaftKvError } from "../../base/errors.ts";
import type { Cluster } from "../../routing/calls/cluster.ts";
import type { Dialer } from "../../net/dialer.ts";
import { discoverClusterFromSeeds, type SeedServer } from "../seed-search.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { readIdentities } from "../../engine/storage/state-file.ts";
import type { LocalServers } from "./local-servers.ts";
import { fetchServerStatuses } from "../../net/probe.ts";

/** This timeout is long so that a busy server is not mistaken for an absent one. A closed port fails at once. */
const STATUS_TIMEOUT_MS = 5000;

/**
 * Finds the cluster of a state directory whose cluster.json is missing, so that `raftkv --start` does not create an
 * empty cluster over its data. Reads the servers' state files first. If they show no cluster, queries `seeds`, the
 * addresses at which servers may still be running. Returns null if there is no cluster. The member list may be stale,
 * and an empty address means the default from config.ini.
 *
 * Rejects with RaftKvError "failedPrecondition" if the state files belong to different clusters, and with the error of
 * `readIdentities` if a state file is unreadable.
 */
export async function findClusterWithoutClusterJson(
  dialer: Dialer,
  fs: FileSystem,
  stateDirectory: string,
  seeds: () => Promise<readonly SeedServer[]>,
  logger: Logger,
): Promise<Cluster | null> {
  return (
    (await findClusterInStateFiles(fs, stateDirectory)) ??
    (await findClusterViaSeeds(dialer, await seeds(), logger))
  );
}

/**
 * Resolves to the addresses at which a frontend looks for a running cluster if it finds no cluster on disk. Servers may
 * still run after their files were deleted.
 *
 * Normally the result has the addresses of all `ids`. In two cases, it has only the servers that were started with this
 * frontend's state directory:
 * - `onlyOwn` is set.
 * - Another frontend's server answers at one of the addresses.
 */
export async function seedsToProbeForRunningCluster(
  { processes, addressOf, authenticator }: LocalServers,
  ids: readonly MemberId[],
  onlyOwn: boolean = false,
): Promise<readonly SeedServer[]> {
  const statuses = onlyOwn
    ? []
    : await fetchServerStatuses(authenticator.dialer, ids.map(addressOf), STATUS_TIMEOUT_MS);
  const areForeign = await Promise.all(statuses.map((status) => processes.belongsToOtherFrontend(status)));
  const adoptable =
    onlyOwn || areForeign.includes(true) ? (await processes.listRunningServers()).map(({ id }) => id) : ids;
  return adoptable.map((id) => ({ id, address: addressOf(id) }));
}

/** Finds the cluster from the state files. A server counts as a member if it has a state file, or is listed in one. */
async function findClusterInStateFiles(fs: FileSystem, stateDirectory: string): Promise<Cluster | null> {
  const identities = await readIdentities(fs, stateDirectory);
  const [clusterId, ...others] = new Set(identities.map((identity) => identity.clusterId));
  if (clusterId === undefined) return null;
  if (others.length > 0) {
    const what = `${stateDirectory}: the server_<i>.json files belong to different clusters`;
    const advice = "restore cluster.json, or move the files of the other clusters away";
    throw new RaftKvError("failedPrecondition", `${what}: ${advice}`);
  }
  const members = new Map<MemberId, Member>();
  for (const { serverId: id } of identities) members.set(id, { id, address: "", voter: true });
  for (const member of identities.flatMap((identity) => identity.members)) members.set(member.id, member);
  return { clusterId, members: [...members.values()].toSorted((a, b) => a.id - b.id) };
}

async function findClusterViaSeeds(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  logger: Logger,
): Promise<Cluster | null> {
  const found = await discoverClusterFromSeeds(dialer, seeds, STATUS_TIMEOUT_MS);
  if (!(found instanceof RaftKvError)) return found;
  if (found.code !== "unavailable") logger.warn("no cluster is taken over", { reason: found.message });
  return null;
}
