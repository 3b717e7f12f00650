/**
 * Checks the peers' answers just before this member forces a new cluster, and decides whether that is safe (rule B6).
 *
 * Several members may try to force a cluster at once, for example because they share their flags (rule B10). Each
 * member first announces its attempt, and then surveys its peers. So if two members can reach each other, at least one
 * sees the other's attempt. A member refuses to force a cluster if its rival has the better log or has already decided
 * to proceed. If neither is true, the member waits for the rival's decision.
 *
 * Example: servers 0 and 1 both start with --force-new-cluster, and their logs end at entries 90 and 95 of the same
 * term. Server 0 sees the longer log and refuses. Server 1 asks again until server 0 has refused, and then proceeds.
 *
 * A member that has refused the flag saves the reason on disk, and refuses it at every later start until an operator
 * intervenes, for example by starting it once without the flag.
 */
import { votersOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import {
  type LogEnd,
  isLogLessUpToDate,
  rankSurvivors,
} from "../../../engine/storage/recovery/survivor-ranking.ts";
import {
  type FilesCondition,
  type ReplicaState,
  type SurveyedPeer,
  peersWithData,
  isLeading,
} from "./facts.ts";

export interface MemberForcingNewCluster {
  readonly clusterId: string;
  readonly id: MemberId;
  readonly logEnd: LogEnd;
}

/** Whether a new cluster may be forced. A refusal's `why` ends with what the operator should do instead. */
export type ForceNewClusterVerdict =
  { readonly kind: "allow" | "askAgain" } | { readonly kind: "refuse"; readonly why: string };

/** The member whose files a recovery order keeps. */
export interface OrderedSurvivor {
  readonly recoveryOrderText: string;
  readonly condition: FilesCondition;
  readonly logEnd: LogEnd;
}

/**
 * Treats a peer's files as given up if the order names it as lost, and going on with it could lose the survivor's
 * writes. Members that have returned from older copies of their disks could otherwise outvote the survivor.
 */
export function asStoppedIfGivenUp(survivor: OrderedSurvivor, peer: SurveyedPeer): SurveyedPeer {
  const { recoveryOrderText, condition, logEnd } = survivor;
  if (peer.kind !== "holder" || peer.heldByOrder !== recoveryOrderText) return peer;
  const hasOtherHistory = condition === "forked" && !peer.isForked;
  const isBehind = ["intact", "forked"].includes(condition) && isLogLessUpToDate(peer.last, logEnd);
  return hasOtherHistory || isBehind ? { kind: "stopped", address: peer.address } : peer;
}

type SurveyedReplica = SurveyedPeer & ReplicaState;

const JOIN_FORCED_CLUSTER_ADVICE = "Remove the flag, and add this member there with an empty directory";

export function checkForceNewCluster(
  own: MemberForcingNewCluster,
  peers: readonly SurveyedPeer[],
): ForceNewClusterVerdict {
  // With stale DNS, this member may have surveyed itself. It is forcing a cluster, so its own answer has both its id
  // and a `forceState`. Ignore that answer.
  const others = peersWithData(peers).filter(({ id, forceState }) => forceState === null || id !== own.id);
  const members = others.filter(({ clusterId }) => clusterId === own.clusterId);
  const forced = others.find(
    ({ forceState, formerClusters }) => forceState === "decided" || formerClusters.includes(own.clusterId),
  );
  if (forced !== undefined)
    return refusalVerdict(
      `the member at ${forced.address} has already forced a new cluster. ${JOIN_FORCED_CLUSTER_ADVICE}`,
    );
  const alive = liveClusterEvidence(own.id, members);
  if (alive !== null) return refusalVerdict(`${alive}, so two clusters would accept writes. Remove the flag`);
  const rivals = members.filter(({ forceState }) => forceState === "asking");
  const winner = rivals.find(({ id, last }) =>
    (id ?? Infinity) < own.id ? !isLogLessUpToDate(last, own.logEnd) : isLogLessUpToDate(own.logEnd, last),
  );
  if (winner !== undefined)
    return refusalVerdict(
      `${describePeer(winner)} is being forced, too, and its log is at least as complete. ${JOIN_FORCED_CLUSTER_ADVICE}`,
    );
  const best = rankSurvivors(members).find(({ last }) => isLogLessUpToDate(own.logEnd, last));
  if (best !== undefined) {
    const ends = `it ends with ${logPositionText(best.last)}, and this member's with ${logPositionText(own.logEnd)}`;
    return refusalVerdict(
      `${describePeer(best)} has a more complete log: ${ends}. Remove the flag here. If no leader is elected then, force that member`,
    );
  }
  const unknown = peers.find((peer) => peer.kind === "starting" && peer.hasFiles);
  if (unknown !== undefined)
    return refusalVerdict(
      `the member at ${unknown.address} is running, and its log cannot be read from here. Compare both directories with "raftkv inspect"`,
    );
  return { kind: rivals.length > 0 ? "askAgain" : "allow" };
}

/**
 * Returns a message that describes the evidence that the cluster still works without server `ownId`, or null if there
 * is no such evidence.
 */
function liveClusterEvidence(ownId: MemberId, members: readonly SurveyedReplica[]): string | null {
  const leader = members.find(isLeading);
  if (leader !== undefined) return `${describePeer(leader)} leads the cluster`;
  const follower = members.find(({ leaderId }) => (leaderId ?? ownId) !== ownId);
  if (follower !== undefined) return `${describePeer(follower)} follows server ${follower.leaderId}`;
  const voting = members.filter(({ mayVote }) => mayVote);
  const ids = new Set(voting.flatMap(({ id }) => id ?? []));
  const canElect = voting.some((each) => each.members.length > 0 && hasMajority(votersOf(each.members), ids));
  return canElect ? `a majority of the voters is running (servers ${[...ids].join(", ")})` : null;
}

function refusalVerdict(why: string): ForceNewClusterVerdict {
  return { kind: "refuse", why };
}

function describePeer({ address, id }: SurveyedReplica): string {
  return `${id === null ? "the member" : `server ${id}`} at ${address}`;
}

function logPositionText({ index, term }: LogEnd): string {
  return term === undefined ? `entry ${index}` : `entry ${index} of term ${term}`;
}
