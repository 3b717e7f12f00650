/** Decides from a census whether an order may act (B9), and which one to advise. Pure. */
import { firstValidTerm, type Order } from "./order.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import { endsBefore } from "../../../engine/raft/snapshot-position.ts";
import type { Census, Counted, Holder } from "../../membership/recovery/census.ts";

export const VOID = "it is void, because the cluster has had a leader since. Remove it";

export interface Objection {
  readonly why: string;
  /** Whether only answers are missing. */
  readonly isSilence?: true;
}

/** Returns null if the order may act. Only without a platform does a restore or a fresh start set the files of a minority aside. */
export function objectionToOrder(order: Order, census: Census, hasPlatform: boolean): Objection | null {
  const holders = holdersOf(census);
  if (holders.some(({ last }) => last.term > (order.term ?? Infinity))) return { why: VOID };
  if (canGoOn(census)) return { why: "the cluster has a leader, or a majority of its voters is running" };
  const lost = order.kind === "force" ? order.lost : [];
  const unknown = silentOf(census).filter((name) => !lost.includes(name));
  if (unknown.length > 0)
    return {
      why: `silence does not prove that the files of ${unknown.join(", ")} are lost`,
      isSilence: true,
    };
  const [best] = holders;
  if (order.kind !== "force")
    return hasPlatform && best !== undefined ? { why: `${best.name} still has files of the cluster` } : null;
  const survivor = holders.find(({ name }) => name === order.survivor);
  if (survivor === undefined || best === undefined)
    return { why: `${order.survivor} has no files of the cluster` };
  return endsBefore(survivor.last, best.last) ? { why: `${best.name} has a more complete log` } : null;
}

export type Remedy = Order | { readonly kind: "scale"; readonly size: number };

/** Returns what would give the cluster a leader; null if it needs nothing, or only members that are silent can tell. */
export function remedyFor(
  clusterId: string,
  census: Census,
  wantedSize: number,
  refused: string,
): Remedy | null {
  if (canGoOn(census) || wantedSize === 0) return null;
  const holders = holdersOf(census);
  const [best] = holders;
  const lost = silentOf(census);
  const term = Math.max(firstValidTerm(clusterId, refused), ...holders.map((each) => each.term));
  if (best === undefined) return lost.length > 0 ? null : { kind: "restore", clusterId, term: term || null };
  const voters = census.filter(({ address }) =>
    best.members.some((each) => each.voter && each.address === address),
  );
  const size = 1 + Math.max(0, ...voters.map(({ ordinal }) => ordinal ?? 0));
  if (size > wantedSize) return { kind: "scale", size };
  return { kind: "force", clusterId, term, survivor: best.name, lost };
}

export function silentOf(census: Census): readonly string[] {
  return census.filter(({ kind }) => kind === "silent").map(({ name }) => name);
}

/** Returns the most complete log first. Among equal logs, a member that can vote has the better files. */
function holdersOf(census: Census): readonly (Counted & Holder)[] {
  return census
    .filter((each) => each.kind === "holder")
    .toSorted(
      (a, b) =>
        b.last.term - a.last.term ||
        b.last.index - a.last.index ||
        Number(a.votesAs === null) - Number(b.votesAs === null),
    );
}

/** Only the most complete log counts, because an old volume may list the members of long ago. */
function canGoOn(census: Census): boolean {
  const holders = holdersOf(census);
  const voting = new Set(holders.flatMap(({ votesAs }) => votesAs ?? []));
  const members = holders.find((each) => each.members.length > 0)?.members;
  return (
    holders.some(({ hasLeader }) => hasLeader) ||
    (members !== undefined && hasMajority(votersOf(members), voting))
  );
}
