/** The clusters that a survey shows, and the rows that both intents have for a second cluster. */
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { rankSurvivors } from "../../../engine/storage/recovery/survivor-ranking.ts";
import {
  type Facts,
  type Holder,
  type OwnFiles,
  type SurveyedPeer,
  holdersAmong,
  isLeading,
  ownLog,
} from "./facts.ts";
import { heedsClaims } from "./intent.ts";
import { type Advice, type Step, type WaitStep, waitStep } from "./step.ts";

/** A running cluster calls a restarted member within one second (F6). */
export const LISTEN_MS = 3000;

export interface SeenCluster {
  readonly clusterId: string;
  readonly formerClusters: readonly string[];
  /** The address of a member that reports to lead; null: none does. */
  readonly leader: string | null;
  /** As the leader lists them, or else the member with the most complete log. */
  readonly members: Configuration;
  readonly unstarted: readonly MemberId[];
}

/** Clusters with a leader come first. */
export function clustersAmong(peers: readonly SurveyedPeer[]): readonly SeenCluster[] {
  const groups = Map.groupBy(holdersAmong(peers), ({ clusterId }) => clusterId);
  const clusters = Array.from(groups, ([clusterId, holders]): SeenCluster => {
    const [leading] = holders.filter(isLeading).toSorted((a, b) => b.term - a.term);
    const { members = [], unstarted = [] } =
      leading ?? rankSurvivors(holders).find((holder) => holder.members.length > 0) ?? {};
    return {
      clusterId,
      formerClusters: [...new Set(holders.flatMap((holder) => holder.formerClusters))],
      leader: members.find(({ id }) => id === leading?.id)?.address ?? null,
      members,
      unstarted,
    };
  });
  return clusters.toSorted((a, b) => Number(a.leader === null) - Number(b.leader === null));
}

/** Gives a cluster that the flags do not name the time to find this member, before it bootstraps (P19). Returns null after that. */
export function awaitCallers({ recalled, waitedMs }: Facts, listenMs: number): WaitStep | null {
  if (recalled.calledBy !== null) return waitStep("called");
  return waitedMs < listenMs ? waitStep("listening") : null;
}

/** Returns the step for files that their cluster still uses. A cluster of one stops if another cluster claims it, or a rival is ahead. */
export function serveUnlessSecond(
  { intent, survey, recalled }: Facts,
  local: OwnFiles,
  advice: Advice | null = null,
): Step {
  if (local.condition === "forked") return { kind: "refuse", why: "forked" };
  if (local.condition === "claimed") return { kind: "refuse", why: "claimed" };
  const log = ownLog(local);
  const peers = survey?.view ? [] : (survey?.peers ?? []);
  const rivals = rivalsOf(local, peers);
  if (log?.members.length === 1) {
    if (local.yieldsToClaims && heedsClaims(intent) && recalled.claimedAs !== null)
      return { kind: "fence", why: "claimed", address: recalled.claimedAs };
    const ahead = rivals.find((rival) => isAhead(rival, log));
    if (ahead !== undefined) return { kind: "fence", why: "rival", address: ahead.address };
  }
  return { kind: "serve", advice, rival: rivals[0] ?? unawareFormer(local, peers) ?? null };
}

/** Returns a running member of a former cluster that does not list this member, and so does not learn from it that it is replaced. */
function unawareFormer(local: OwnFiles, peers: readonly SurveyedPeer[]): Holder | undefined {
  const log = ownLog(local);
  const own = log?.members.find(({ id }) => id === log.id);
  return (
    own &&
    holdersAmong(peers).find(
      ({ clusterId, leaderId, members }) =>
        leaderId !== null &&
        local.formerClusters.includes(clusterId) &&
        members.every(({ address }) => address !== own.address),
    )
  );
}

/** Returns the running members of other clusters that were forced from the same one, out of this member's reach (B10). */
function rivalsOf(
  { clusterId, formerClusters }: OwnFiles,
  peers: readonly SurveyedPeer[],
): readonly (SurveyedPeer & Holder)[] {
  const own = new Set([...formerClusters, clusterId]);
  return holdersAmong(peers).filter(
    (peer) =>
      !own.has(peer.clusterId) && peer.leaderId !== null && peer.formerClusters.some((id) => own.has(id)),
  );
}

/** The terms of two clusters say nothing about each other, so the longer log wins. */
function isAhead(rival: Holder, own: Holder): boolean {
  if (rival.members.length > 1) return true;
  if (rival.last.index !== own.last.index) return rival.last.index > own.last.index;
  return (rival.id ?? Infinity) < (own.id ?? Infinity);
}
