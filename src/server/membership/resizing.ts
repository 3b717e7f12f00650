/**
 * Decides how an --auto-join cluster reaches its desired size, one change at a time (rule M9).
 *
 * Example: five healthy voters, 0 to 4, are scaled to 3 while 4 leads. Member 4 transfers leadership to 0, which removes 4
 * and then 3.
 */
import { MIN_VOTERS_FOR_REJOIN } from "../../health/advice.ts";
import type { MemberId } from "../../engine/raft/entry.ts";

export interface MemberResizeStatus {
  readonly id: MemberId;
  /**
   * The member's pod ordinal, minus the platform's first ordinal. It is null if the platform did not start the member,
   * which is then never removed.
   */
  readonly ordinal: number | null;
  readonly voter: boolean;
  /** Whether the member is promoted automatically. */
  readonly mayBeAutoPromoted: boolean;
  /** Whether the member responds, and is up to date enough to vote. */
  readonly isCaughtUp: boolean;
}

/** The desired number of members: Infinity without a platform, and null if the platform does not respond. */
export type DesiredMemberCount = number | null;

export interface ResizeAction {
  readonly kind: "promote" | "remove" | "transfer";
  readonly id: MemberId;
}

type MemberOrdinalAndRole = Pick<MemberResizeStatus, "ordinal" | "voter">;

/**
 * Returns whether a member's pod ordinal is outside the desired range. Scaling to 0 only stops the cluster, and
 * removes no member.
 */
export function isBeyondDesiredSize(
  { ordinal }: Pick<MemberOrdinalAndRole, "ordinal">,
  size: DesiredMemberCount,
): boolean {
  return size !== null && size > 0 && ordinal !== null && (ordinal < 0 || ordinal >= size);
}

/** Returns whether a member should be removed. Voters with ordinals 0 to 2 are kept, however small the desired size is. */
export function shouldBeRemoved(member: MemberOrdinalAndRole, size: DesiredMemberCount): boolean {
  return (
    isBeyondDesiredSize(member, size) && (!member.voter || isBeyondDesiredSize(member, MIN_VOTERS_FOR_REJOIN))
  );
}

/** Returns what the leader should do next to reach the desired size; null if there is nothing to do now. */
export function nextResize(
  members: readonly MemberResizeStatus[],
  leaderId: MemberId,
  size: DesiredMemberCount,
): ResizeAction | null {
  const voters = members.filter(({ voter }) => voter);
  const staying = members.filter((member) => member.isCaughtUp && !isBeyondDesiredSize(member, size));
  const [first, second] = staying.filter(({ voter, mayBeAutoPromoted }) => !voter && mayBeAutoPromoted);
  // Two voters tolerate no failure, so promote a second voter only if a third is ready. Once there are two, promote the
  // third even if the platform's desired size is unknown.
  const mayGrow = size !== null && size > 0 && (voters.length > 1 || second !== undefined);
  if (first !== undefined && (mayGrow || voters.length === 2)) return { kind: "promote", id: first.id };

  // Prefer to remove a member that is down or lagging. Removing a healthy member first could cost the majority.
  const [surplus] = members
    .filter(
      (member) => shouldBeRemoved(member, size) && (!member.voter || voters.length > MIN_VOTERS_FOR_REJOIN),
    )
    .toSorted((a, b) => Number(a.isCaughtUp) - Number(b.isCaughtUp) || (b.ordinal ?? 0) - (a.ordinal ?? 0));
  if (surplus === undefined) return null;
  if (surplus.id !== leaderId) return { kind: "remove", id: surplus.id };
  const successor = staying.find(({ voter }) => voter);
  return successor === undefined ? null : { kind: "transfer", id: successor.id };
}

/** Returns whether a learner waits for a third member, without which `nextResize` does not promote it. */
export function needsThirdMember(members: readonly MemberResizeStatus[], size: DesiredMemberCount): boolean {
  const counted = members.filter(({ voter, mayBeAutoPromoted }) => voter || mayBeAutoPromoted);
  return (size ?? 0) >= MIN_VOTERS_FOR_REJOIN && counted.length === 2 && counted.some(({ voter }) => !voter);
}

/**
 * Returns whether a new member may begin to serve clients. If the platform wants three or more members, this member
 * must be one of at least three voters, so that even the first writes survive a failure.
 */
export function mayServeClients(isVoter: boolean, voters: number, size: DesiredMemberCount): boolean {
  if (size === Infinity || (isVoter && voters >= MIN_VOTERS_FOR_REJOIN)) return true;
  return size !== null && size > 0 && size < MIN_VOTERS_FOR_REJOIN && (isVoter || voters === 1);
}
