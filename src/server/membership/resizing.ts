/** Decides how a cluster with --auto-join gets its wanted size, one change at a time (M9). Pure. */
import { MIN_VOTERS } from "../../health/advice.ts";
import type { MemberId } from "../../engine/raft/entry.ts";

export interface SizedMember {
  readonly id: MemberId;
  /** null: the platform has not started it, so it is never removed. */
  readonly ordinal: number | null;
  readonly voter: boolean;
  /** Whether it is to get a vote without a command. */
  readonly isSelfJoined: boolean;
  /** Whether it responds, and could vote. */
  readonly isCaughtUp: boolean;
}

/** Infinity: there is no platform, so every member is wanted. null: the platform does not answer. */
export type WantedSize = number | null;

export interface Resize {
  readonly kind: "promote" | "remove" | "transfer";
  readonly id: MemberId;
}

type Placed = Pick<SizedMember, "ordinal" | "voter">;

/** Returns whether the size leaves a member out. Size 0 only stops the cluster. */
export function isUnwanted({ ordinal }: Pick<Placed, "ordinal">, size: WantedSize): boolean {
  return size !== null && size > 0 && ordinal !== null && ordinal >= size;
}

/** Returns whether a member is to be removed. The first three voters stay at any size. */
export function isSurplus(member: Placed, size: WantedSize): boolean {
  return isUnwanted(member, size) && (!member.voter || isUnwanted(member, MIN_VOTERS));
}

/** Returns the leader's next change; null if there is none now. */
export function nextResize(
  members: readonly SizedMember[],
  leaderId: MemberId,
  size: WantedSize,
): Resize | null {
  const voters = members.filter(({ voter }) => voter);
  const staying = members.filter((member) => member.isCaughtUp && !isUnwanted(member, size));
  const [first, second] = staying.filter(({ voter, isSelfJoined }) => !voter && isSelfJoined);
  // Two voters tolerate no loss, so a cluster gets there only on its way to three, and then goes on at any size.
  const mayGrow = size !== null && size > 0 && (voters.length > 1 || second !== undefined);
  if (first !== undefined && (mayGrow || voters.length === 2)) return { kind: "promote", id: first.id };

  // A member that is down goes first: without a running one, the rest might have no majority.
  const [surplus] = members
    .filter((member) => isSurplus(member, size) && (!member.voter || voters.length > MIN_VOTERS))
    .toSorted((a, b) => Number(a.isCaughtUp) - Number(b.isCaughtUp) || (b.ordinal ?? 0) - (a.ordinal ?? 0));
  if (surplus === undefined) return null;
  if (surplus.id !== leaderId) return { kind: "remove", id: surplus.id };
  const successor = staying.find(({ voter }) => voter);
  return successor === undefined ? null : { kind: "transfer", id: successor.id };
}

/** Returns whether a new member may begin to serve clients: its writes are then on as many disks as the size promises (M10). */
export function mayOpen(isVoter: boolean, voters: number, size: WantedSize): boolean {
  if (size === Infinity || (isVoter && voters >= MIN_VOTERS)) return true;
  return size !== null && size > 0 && size < MIN_VOTERS && (isVoter || voters === 1);
}
