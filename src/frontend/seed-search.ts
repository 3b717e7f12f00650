/** Finds a cluster through the addresses of some of its servers. */
import { RaftKvError } from "../base/errors.ts";
import type { Logger } from "../base/observability/logger.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import type { Member, MemberId } from "../engine/raft/entry.ts";
import { majority } from "../engine/raft/quorum.ts";
import type { Dialer } from "../net/dialer.ts";
import { OLD_RELEASE_ADVICE, whyReleaseIsTooOld } from "../net/old-release.ts";
import { askStatus } from "../net/probe.ts";
import type { ServerStatus } from "../net/wire/wire.ts";
import { keepStatusesOfIntendedCluster } from "../net/target-cluster.ts";
import type { AddressOverrides, Cluster } from "../routing/calls/cluster.ts";
import type { ClusterConnection } from "../routing/calls/cluster-connection.ts";

/** An address at which to look for a server of the cluster. */
export interface SeedServer {
  /** The id of the server expected at the address, or null to accept any. */
  readonly id: MemberId | null;
  /** The seed's address, as "host:port". */
  readonly address: string;
}

const STATUS_TIMEOUT_MS = 1000;
/** The pause between two rounds of polling the seeds. */
const SEED_POLL_INTERVAL_MS = 100;
const MISSING_MEMBER_POLL_INTERVAL_MS = 1000;
/** How long a member's own address may take to answer, before its seed is used. */
const OWN_ADDRESS_TIMEOUT_MS = 500;
const OTHER_CLUSTER_WARNING =
  "another cluster answers at an address of --servers. If it has replaced the former one, as after a restore, restart this frontend";

/** Returns the addresses of the seeds that have a server id. These addresses override the ones in the cluster's configuration. */
export function seedAddresses(seeds: readonly SeedServer[]): AddressOverrides {
  return new Map(seeds.flatMap(({ id, address }) => (id === null ? [] : [[id, address] as const])));
}

/**
 * Polls the seed addresses until a server reports its cluster. Resolves to null once `signal` is aborted. Logs the
 * reason for a failed round if it differs from the previous reason.
 */
export async function findCluster(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  logger: Logger,
  signal: AbortSignal,
): Promise<Cluster | null> {
  let reason = "";
  while (!signal.aborted) {
    const found = await discoverClusterFromSeeds(dialer, seeds, STATUS_TIMEOUT_MS);
    if (!(found instanceof RaftKvError)) return found;
    if (found.message !== reason) logger.warn("no cluster found yet", { reason: found.message });
    reason = found.message;
    await Bun.sleep(SEED_POLL_INTERVAL_MS);
  }
  return null;
}

/**
 * Asks the seeds again whenever a member does not answer, until the connection is closed.
 *
 * - All known members may have been replaced while this process could not reach them. Only a seed leads to the new ones.
 * - The seeds may be the only reachable ports, as behind "docker -p". A member is then called at its seed.
 */
export async function askSeedsWhileMembersAreMissing(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  connection: ClusterConnection,
  logger: Logger,
): Promise<void> {
  const { clusterId } = connection.cluster;
  const reportedClusterIds = new Set<string>();
  const ask = async (seed: SeedServer): Promise<void> => {
    const status = await fetchStatusOfSeedServer(dialer, seed, STATUS_TIMEOUT_MS);
    if (status instanceof RaftKvError) return;
    connection.learnFromStatus(status);
    if (status.clusterId !== clusterId) {
      if (connection.leader !== null && !connection.unreachableSinceMsByMember.has(connection.leader.id))
        return;
      if (!reportedClusterIds.has(status.clusterId))
        logger.warn(OTHER_CLUSTER_WARNING, { address: seed.address, clusterId: status.clusterId });
      reportedClusterIds.add(status.clusterId);
    }
    // A seed of another cluster becomes a detour too. It gets no calls, but `check` then reports what answers there.
    const id = status.clusterId === clusterId ? status.id : memberToExpectAtSeed(connection, seed, status);
    if ((await connection.status(id, OWN_ADDRESS_TIMEOUT_MS)) === null)
      connection.setDetour(id, seed.address);
  };
  // A member's own address is preferred, because a client port may give this process fewer rights.
  const endDetourIfNeedless = async ({ id, address }: Member): Promise<void> => {
    if (!connection.detours.has(id)) return;
    const status = await fetchStatusOfSeedServer(dialer, { id, address }, OWN_ADDRESS_TIMEOUT_MS);
    if (!(status instanceof RaftKvError) && status.clusterId === clusterId) connection.setDetour(id, null);
  };
  for (; !connection.closed; await Bun.sleep(MISSING_MEMBER_POLL_INTERVAL_MS)) {
    await Promise.all(connection.cluster.members.map(endDetourIfNeedless));
    if (!connection.reachesAllMembers) await Promise.all(seeds.map(ask));
  }
}

function memberToExpectAtSeed(
  { cluster, detours }: ClusterConnection,
  seed: SeedServer,
  stranger: ServerStatus,
): MemberId {
  const known = cluster.members.find(({ id, address }) => (detours.get(id) ?? address) === seed.address);
  return (known ?? findMemberById(cluster.members, stranger.id) ?? cluster.members[0] ?? stranger).id;
}

/**
 * Queries each seed once. On success, resolves to the cluster, with the member list of the most up-to-date server. On
 * failure, resolves to an error, whose code is "unavailable" if no server responds.
 */
export async function discoverClusterFromSeeds(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  timeoutMs: number,
): Promise<Cluster | RaftKvError> {
  const answers = await askSeedsUntilClusterIsClear(dialer, seeds, timeoutMs);
  const statuses = answers.flatMap((answer) => (answer instanceof RaftKvError ? [] : [answer]));
  const meant = keepStatusesOfIntendedCluster(
    statuses,
    seeds.map(({ address }) => address),
  );
  if (meant === null) {
    const clusterIds = new Set(statuses.map(({ clusterId }) => clusterId));
    const what = `the servers belong to different clusters: ${[...clusterIds].join(", ")}`;
    return new RaftKvError("failedPrecondition", what);
  }
  const [latest] = meant.toSorted((a, b) => b.term - a.term || b.configurationIndex - a.configurationIndex);
  const tooOld = whyReleaseIsTooOld(latest?.version ?? "");
  if (tooOld !== null)
    return new RaftKvError("failedPrecondition", `the cluster is too old: ${tooOld}. ${OLD_RELEASE_ADVICE}`);
  if (latest !== undefined) return { clusterId: latest.clusterId, members: latest.members };
  const refusal = answers.find((answer) => answer instanceof RaftKvError);
  return refusal ?? new RaftKvError("unavailable", "no server answers");
}

/**
 * Resolves to the answers of all seeds, or sooner to those of a majority that belongs to one cluster and includes its
 * leader. Further answers cannot outvote these, and a machine that is down would take the whole timeout.
 */
function askSeedsUntilClusterIsClear(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  timeoutMs: number,
): Promise<readonly (ServerStatus | RaftKvError)[]> {
  const clear = Promise.withResolvers<readonly ServerStatus[]>();
  const statuses: ServerStatus[] = [];
  const answers = seeds.map(async (seed) => {
    const answer = await fetchStatusOfSeedServer(dialer, seed, timeoutMs);
    if (answer instanceof RaftKvError) return answer;
    statuses.push(answer);
    const agreeing = statuses.filter(({ clusterId }) => clusterId === answer.clusterId);
    if (agreeing.length >= majority(seeds.length) && agreeing.some(({ role }) => role === "leader"))
      clear.resolve(agreeing);
    return answer;
  });
  return Promise.race([clear.promise, Promise.all(answers)]);
}

async function fetchStatusOfSeedServer(
  dialer: Dialer,
  { id, address }: SeedServer,
  timeoutMs: number,
): Promise<ServerStatus | RaftKvError> {
  const status = await askStatus(dialer, address, timeoutMs);
  if (status instanceof RaftKvError) return status;
  if (id !== null && status.id !== id) {
    const what = `the server at ${address} is server ${status.id}, not server ${id}`;
    return new RaftKvError("failedPrecondition", what);
  }
  if (status.members.length > 0) return status;
  return new RaftKvError("unavailable", `server ${status.id} at ${address} belongs to no cluster yet`);
}
