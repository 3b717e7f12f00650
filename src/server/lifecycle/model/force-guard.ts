/**
 * Decides from the peers' answers whether a new cluster may be forced, just before the files change (rule B6).
 *
 * Several members may be forced at once, as by a shared setting (rule B10). Each first announces that on its port, and
 * then asks the others. So of two members that reach each other, at least one sees the other. It gives up if that one
 * has the better log, or has already decided. Otherwise it waits for that one's decision.
 *
 * Example: servers 0 and 1 are both forced, and their logs end at entries 90 and 95 of the same term. Server 0 sees the
 * longer log and refuses. Server 1 asks again until server 0 has refused, and then proceeds.
 */
import { votersOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import {
  type LogEnd,
  isLessComplete,
  rankSurvivors,
} from "../../../engine/storage/recovery/survivor-ranking.ts";
import { type ReplicaState, type SurveyedPeer, peersWithData, isLeading } from "./facts.ts";

export interface ForcedMember {
  readonly clusterId: string;
  readonly id: MemberId;
  readonly last: LogEnd;
}

/** Whether a new cluster may be forced. A refusal's `why` ends with what the operator should do instead. */
export type ForceVerdict =
  { readonly kind: "allow" | "askAgain" } | { readonly kind: "refuse"; readonly why: string };

type SurveyedReplica = SurveyedPeer & ReplicaState;

const JOIN_FORCED_CLUSTER_ADVICE = "Remove the flag, and add this member there with an empty directory";

export function checkForceNewCluster(own: ForcedMember, peers: readonly SurveyedPeer[]): ForceVerdict {
  // Ignore this member's own announcement, which stale DNS may lead back to.
  const others = peersWithData(peers).filter(({ id, forceState }) => forceState === null || id !== own.id);
  const members = others.filter(({ clusterId }) => clusterId === own.clusterId);
  const forced = others.find(
    ({ forceState, formerClusters }) => forceState === "decided" || formerClusters.includes(own.clusterId),
  );
  if (forced !== undefined)
    return refusal(
      `the member at ${forced.address} has already forced a new cluster. ${JOIN_FORCED_CLUSTER_ADVICE}`,
    );
  const alive = liveClusterEvidence(own.id, members);
  if (alive !== null) return refusal(`${alive}, so two clusters would accept writes. Remove the flag`);
  const rivals = members.filter(({ forceState }) => forceState === "asking");
  const winner = rivals.find(({ id, last }) =>
    (id ?? Infinity) < own.id ? !isLessComplete(last, own.last) : isLessComplete(own.last, last),
  );
  if (winner !== undefined)
    return refusal(
      `${describePeer(winner)} is being forced, too, and its log is at least as complete. ${JOIN_FORCED_CLUSTER_ADVICE}`,
    );
  const best = rankSurvivors(members).find(({ last }) => isLessComplete(own.last, last));
  if (best !== undefined) {
    const ends = `it ends with ${entryText(best.last)}, and this member's with ${entryText(own.last)}`;
    return refusal(
      `${describePeer(best)} has a more complete log: ${ends}. Remove the flag here. If no leader is elected then, force that member`,
    );
  }
  const unknown = peers.find((peer) => peer.kind === "starting" && peer.hasFiles);
  if (unknown !== undefined)
    return refusal(
      `the member at ${unknown.address} is running, and its log cannot be read from here. Compare both directories with "raftkv inspect"`,
    );
  return { kind: rivals.length > 0 ? "askAgain" : "allow" };
}

/** Returns what shows that the cluster goes on without server `ownId`; null if nothing does. */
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

function refusal(why: string): ForceVerdict {
  return { kind: "refuse", why };
}

function describePeer({ address, id }: SurveyedReplica): string {
  return `${id === null ? "the member" : `server ${id}`} at ${address}`;
}

function entryText({ index, term }: LogEnd): string {
  return term === undefined ? `entry ${index}` : `entry ${index} of term ${term}`;
}
