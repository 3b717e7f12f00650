/**
 * Membership changes, one server at a time (dissertation chapter 4). A leader refuses a change until
 *
 *   M1  its no-op is committed. Otherwise an earlier leader's uncommitted change could take effect as well as this one, and
 *       the two majorities might not overlap (Ongaro, "bug in single-server membership changes", raft-dev, July 2015).
 *   M2  the previous change is committed, so that configurations differ by one server at most.
 *
 * A configuration is in effect as soon as it is in the log, and final when it is committed. A new server starts as a
 * non-voter and is promoted once it has caught up (rule M5). A leader that removes itself keeps leading until the removal is committed,
 * without counting itself in the quorum, and then transfers leadership to another server (rule M4).
 */
import { unreachable } from "../../base/assert.ts";
import {
  type MembershipChangeRefusal,
  type Configuration,
  type ConfigurationChange,
  MAX_MEMBERS,
  findMemberById,
  votersOf,
  incarnationField,
} from "./configuration.ts";
import { minElectionTicks } from "./distance.ts";
import type { LogIndex, MemberId, Term } from "./entry.ts";
import { Progress } from "./progress.ts";
import { hasMajority } from "./quorum.ts";
import { isMajorityCaughtUp, isReachable, isMajorityReachable } from "./reachability.ts";
import type { LeaderRole } from "./role.ts";
import type { RaftState } from "./state.ts";

/**
 * The result of proposing a membership change. An accepted change takes effect at once, but is final only when its
 * entry is committed.
 */
export type MembershipProposalResult =
  | { readonly kind: "accepted"; readonly index: LogIndex; readonly term: Term }
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "diskFull" }
  | { readonly kind: "refused"; readonly why: MembershipChangeRefusal };

/** Validates a membership change, and appends it to the leader's log. */
export function changeConfiguration(state: RaftState, change: ConfigurationChange): MembershipProposalResult {
  const { role: leader } = state;
  if (leader.kind !== "leader") return { kind: "notLeader", leaderId: state.leaderId };
  if (state.diskFull) return { kind: "diskFull" };
  const why = reasonToRefuseAnyChange(state, leader) ?? reasonToRefuseChange(state, leader, change);
  if (why !== null) return { kind: "refused", why };
  const configuration = applyChange(state.configurations.latest, change, state.log.lastIndex + 1);
  const voters = votersOf(configuration);
  if (!isMajorityReachable(state, leader, voters)) return { kind: "refused", why: "noQuorum" };
  if (
    ((change.kind === "move" && change.isVerified !== true) || change.kind === "reincarnate") &&
    !hasQuorumWithout(state, leader, change.id)
  )
    return { kind: "refused", why: "noQuorum" };
  if (!isMajorityCaughtUp(state, leader, voters)) return { kind: "refused", why: "notReady" };
  state.append({ kind: "configuration", configuration });
  if (change.kind === "reincarnate") leader.progress.delete(change.id);
  syncProgressWithMembers(state, leader);
  return { kind: "accepted", index: state.log.lastIndex, term: state.currentTerm };
}

/**
 * Returns whether the leader can reach a quorum without server `id`. This is required before that server's address
 * changes. A wrong address cuts the server off at once, so the others must be able to commit a correction.
 */
function hasQuorumWithout(state: RaftState, { progress }: LeaderRole, id: MemberId): boolean {
  const others = [...progress].filter(([peer, each]) => peer !== id && isReachable(state, each));
  return hasMajority(state.configurations.voters, new Set([state.id, ...others.map(([peer]) => peer)]));
}

/** Returns why the leader must refuse every membership change for now, or null. */
function reasonToRefuseAnyChange(
  { commitIndex, configurations }: RaftState,
  leader: LeaderRole,
): MembershipChangeRefusal | null {
  if (commitIndex < leader.noopIndex) return "notReady";
  if (configurations.latestIndex > commitIndex) return "inProgress";
  return leader.transfer === null ? null : "transferring";
}

/** Returns why this change is not possible, or null. */
function reasonToRefuseChange(
  state: RaftState,
  leader: LeaderRole,
  change: ConfigurationChange,
): MembershipChangeRefusal | null {
  const { latest, voters } = state.configurations;
  const member = findMemberById(latest, change.id);
  switch (change.kind) {
    case "add": {
      if (member !== null) return "member";
      const isTaken = change.address !== "" && latest.some(({ address }) => address === change.address);
      if (isTaken) return "addressTaken";
      return latest.length < MAX_MEMBERS ? null : "tooMany";
    }
    case "promote":
      if (member === null) return "unknownMember";
      if (member.voter) return "voter";
      return isCaughtUp(state, leader.progress.get(change.id)) ? null : "notCaughtUp";
    case "move":
      if (member === null) return "unknownMember";
      return latest.some((other) => other !== member && other.address === change.address)
        ? "addressTaken"
        : null;
    case "reincarnate":
      if (member === null) return "unknownMember";
      return change.id === state.id ? "member" : null;
    case "remove":
      if (member === null) return "unknownMember";
      return member.voter && voters.length === 1 ? "lastVoter" : null;
    default:
      return unreachable(change);
  }
}

/** Returns whether a follower responds and would keep up as a voter (catch-up.ts). */
function isCaughtUp(state: RaftState, progress: Progress | undefined): boolean {
  if (progress === undefined || !isReachable(state, progress)) return false;
  // A non-voter gets an entry only when the voters have committed it.
  const roundTripTicks = state.farthestVoterRoundTripTicks + progress.roundTripTicks;
  return progress.catchUpTracker.areRoundsShorterThan(
    minElectionTicks(state.options, roundTripTicks),
    state.nowTick,
  );
}

function applyChange(
  configuration: Configuration,
  change: ConfigurationChange,
  index: LogIndex,
): Configuration {
  const { id } = change;
  switch (change.kind) {
    case "add":
      return [
        ...configuration,
        { id, address: change.address, voter: false, ...incarnationField(change.incarnation) },
      ].toSorted((a, b) => a.id - b.id);
    case "promote":
      return configuration.map((member) => (member.id === id ? { ...member, voter: true } : member));
    case "move":
      return configuration.map((member) =>
        member.id === id ? { ...member, address: change.address } : member,
      );
    case "reincarnate":
      return configuration.map((member) => (member.id === id ? { ...member, incarnation: index } : member));
    case "remove":
      return configuration.filter((member) => member.id !== id);
    default:
      return unreachable(change);
  }
}

/** Keeps one Progress for every other member. A new member counts as unreachable until it replies. */
function syncProgressWithMembers(state: RaftState, { progress }: LeaderRole): void {
  const { peers } = state;
  for (const peer of progress.keys()) if (!peers.includes(peer)) progress.delete(peer);
  for (const peer of peers) {
    if (progress.has(peer)) continue;
    const added = new Progress(state.log.lastIndex + 1, state.nowTick);
    added.lastContactTick = -Infinity;
    added.commitIndexWhenMemberAdded = state.commitIndex;
    progress.set(peer, added);
  }
}
