/** Connects to a member of the source, and verifies that it belongs to the cluster that this standby follows. */
import type { ConditionVariable } from "../backup/agent/condition.ts";
import { askAll } from "../base/ask-all.ts";
import { nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import { hasErrorName, isUnimplemented } from "../client/core/classify.ts";
import { pause, type Clock } from "../base/clock.ts";
import { keepAnswersOfMajorityCluster } from "../net/target-cluster.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { fetchLatestRevision, standbyPreconditionError } from "./rpc/calls.ts";
import { readStandbyNotes } from "./notes.ts";
import { isTransientFailure, ClusterLink, type ClusterLinkOptions } from "./rpc/link.ts";
import { advertisedAddresses, identifyServerAt } from "./members.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";
import { isTakingOver, phaseOf } from "./phase.ts";

const LIST_LIMITS_RPC = typedRpc("raft.Limits", "ListLimits");
/** Once one address of the source has answered, how long to wait for the other addresses. */
const GRACE_AFTER_FIRST_ANSWER_MS = 200;

/**
 * Connects to the source. Uses the first listed member that knows of a leader. Closing `until` cancels the attempt.
 * Rejects with RaftKvError.
 */
export async function connectSource(
  cluster: ClusterLinkOptions,
  clock: Clock,
  until: ConditionVariable | null = null,
): Promise<ClusterLink> {
  try {
    return await connectToAny(cluster, clock, until);
  } catch (error) {
    const addresses =
      cluster.lastKnownSourceCluster?.addresses.filter((address) => !cluster.addresses.includes(address)) ??
      [];
    if (addresses.length === 0) throw error;
    const link = await connectToAny({ ...cluster, addresses }, clock, until).catch(nullIfRaftKvError);
    if (link !== null && link.clusterId === cluster.lastKnownSourceCluster?.clusterId) return link;
    link?.[Symbol.dispose]();
    throw error;
  }
}

/**
 * Returns how to reach the source. During a takeover, that includes the members' own addresses, because a fenced source
 * fails a load balancer's health check.
 */
export function sourceAccessOptions(
  { source }: StandbySyncDependencies,
  state: StandbyState,
  mayBeFenced: boolean = isTakingOver(phaseOf(state)),
): ClusterLinkOptions {
  const { clusterId, advertisedAddresses: addresses } = readStandbyNotes(state).source;
  return mayBeFenced ? { ...source, lastKnownSourceCluster: { clusterId, addresses } } : source;
}

async function connectToAny(
  cluster: ClusterLinkOptions,
  clock: Clock,
  until: ConditionVariable | null,
): Promise<ClusterLink> {
  const links = cluster.addresses.map((address) => new ClusterLink(cluster, address));
  const ready = new Set<ClusterLink>();
  const first = Promise.withResolvers<void>();
  const asking = askAll(links, async (link) => {
    await fetchLatestRevision(link);
    await adoptSourceRateLimits(cluster, link);
    ready.add(link);
    first.resolve();
    return link;
  });
  let isDecided = false;
  const deciding = Promise.race([
    asking,
    first.promise.then(() => pause(clock, GRACE_AFTER_FIRST_ANSWER_MS)),
  ]).finally(() => {
    isDecided = true;
    until?.notifyAll();
  });
  await (until?.until(() => isDecided) ?? deciding);
  if (until?.isClosed() === true) ready.clear();
  const answering = links.filter((link) => ready.has(link));
  const candidates = keepAnswersOfMajorityCluster(answering, links.length) ?? answering;
  const [chosen] = candidates;
  const stranger = candidates.find((link) => link.clusterId !== chosen?.clusterId);
  for (const link of links) if (link !== chosen || stranger !== undefined) link[Symbol.dispose]();
  if (stranger !== undefined) {
    const both = `${chosen?.address} and ${stranger.address}`;
    throw new RaftKvError(
      "invalidArgument",
      `the addresses ${both} of the source belong to different clusters`,
    );
  }
  if (chosen !== undefined) return chosen;
  const errors = (await asking).map(({ answer }) => answer).filter((answer) => answer instanceof RaftKvError);
  const why = errors.map(({ message }) => message).join("; ");
  const advice = "Check that it runs and has a leader, and check SOURCE, --source-cacert and --source-cert";
  // During a takeover, reaching the standby at a source address is not a permanent error. A DNS name or a load balancer
  // may already have been switched to the standby.
  const isMoved = (error: RaftKvError): boolean =>
    cluster.lastKnownSourceCluster !== undefined && hasErrorName(error, "standby");
  throw (
    errors.find((error): boolean => !isMoved(error) && !isTransientFailure(error)) ??
    new RaftKvError("unavailable", `${why}. ${advice}`)
  );
}

/**
 * Detects whether the source is RaftKV. If so, passes the source's rate limits to the agent's own limiter, which stays
 * well below them.
 */
export async function adoptSourceRateLimits(
  { budget, loadAccounts, certificateName }: ClusterLinkOptions,
  link: ClusterLink,
): Promise<void> {
  try {
    const { limits } = await link.call(LIST_LIMITS_RPC, { local: true });
    const users = new Set(["", "root", certificateName, ...(await loadAccounts()).map(({ name }) => name)]);
    link.isRaftKv = true;
    if (budget)
      budget.sourceRateLimits = limits.flatMap(({ limit }) =>
        limit && !limit.dryRun && users.has(limit.user) ? limit : [],
      );
  } catch (error) {
    if (!isUnimplemented(error)) throw error;
  }
}

/**
 * How the connected cluster compares with the source that the standby has recorded:
 * - "source": it is the recorded source.
 * - "stranger": it has a different cluster id.
 * - "copy": it has the same cluster id, but advertises none of the recorded member addresses. The recorded members
 *   still seem to exist, so it is probably a clone of the source.
 * - "elsewhere": it has the same cluster id, but was reached at a new address. An address that the agent used before
 *   still accepts connections, so the real source may still be there.
 */
type RelationToRecordedSource = "source" | "stranger" | "copy" | "elsewhere";

/** Compares the connected cluster with the source that the standby has recorded. Rejects with ClusterCallError. */
async function compareClusterToRecordedSource(
  parts: StandbySyncDependencies,
  link: ClusterLink,
  state: StandbyState,
): Promise<RelationToRecordedSource> {
  const { clusterId, addresses: source, advertisedAddresses: advertised } = readStandbyNotes(state).source;
  const isAnyOpen = async (addresses: readonly string[]): Promise<boolean> =>
    (await Promise.all(addresses.map(parts.probePort))).includes("open");
  if (link.clusterId !== clusterId) return "stranger";
  if (advertised.includes(link.address)) return "source";
  if (!(await advertisedAddresses(link)).some((address) => advertised.includes(address))) {
    const former = advertised.filter((address) => !parts.standby.addresses.includes(address));
    if (former.some((address) => parts.source.addresses.includes(address)) || (await isAnyOpen(former)))
      return "copy";
  }
  return source.includes(link.address) || !(await isAnyOpen(source)) ? "source" : "elsewhere";
}

/**
 * Rejects with RaftKvError unless the connected cluster is the standby's source. `tolerated` lists the kinds of
 * mismatch that are accepted too.
 */
export async function requireClusterIsRecordedSource(
  parts: StandbySyncDependencies,
  link: ClusterLink,
  state: StandbyState,
  ...tolerated: readonly RelationToRecordedSource[]
): Promise<void> {
  const identity = await compareClusterToRecordedSource(parts, link, state);
  if (identity === "source" || tolerated.includes(identity)) return;
  const { addresses: source, advertisedAddresses: advertised } = readStandbyNotes(state).source;
  const advice = 'Check SOURCE, or replace the standby\'s data with "raftkv follow run --reload"';
  throw standbyPreconditionError(
    {
      stranger: `the source at ${link.address} is not the cluster that the standby has followed at ${source.join()}. ${advice}`,
      copy: `${link.address} may be a copy: it has no member of the source at ${advertised.join()}. ${advice}`,
      elsewhere: `the standby follows the source at ${source.join()}, not at ${link.address}: give that as SOURCE`,
    }[identity],
  );
}

/** Resolves to a warning if the former source runs again after a takeover, and to null otherwise. */
export async function probeFormerSourceAndGetWarning(
  cluster: ClusterLinkOptions,
  state: StandbyState,
): Promise<string | null> {
  const { clusterId, addresses: source, advertisedAddresses: advertised } = readStandbyNotes(state).source;
  const addresses = [...new Set([...source, ...advertised])];
  const answerers = await Promise.all(addresses.map((address) => identifyServerAt(cluster, address, "call")));
  const running = addresses.filter((_, at) => answerers[at]?.clusterId === clusterId);
  return warningIfFormerSourceRuns(state, running);
}

/**
 * Returns a warning that tells the operator to stop the former source. `running` lists the addresses at which the
 * source still answers. Returns null if the list is empty.
 */
export function warningIfFormerSourceRuns(state: StandbyState, running: readonly string[]): string | null {
  const phase = phaseOf(state);
  const harm =
    phase.name === "open" && phase.isSourceLost
      ? "take writes"
      : "renew leases that have ended here, and serve old keys";
  return running.length === 0
    ? null
    : `its former source runs again at ${running.join(", ")}, and can ${harm}: stop it`;
}
