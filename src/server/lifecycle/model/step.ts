/** The results of `decide`. act.ts carries them out. */
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { Holder, SurveyedPeer } from "./facts.ts";
import type { BootstrapStep, JoinStep, RejoinStep } from "./intent.ts";
import type { Order } from "./order.ts";

export type Step =
  /** `decide` needs more facts: the answers of the other members, or the end of the own log. */
  { readonly kind: "survey" } | { readonly kind: "examine" } | ServeStep | WaitStep | Action;

/** Steps that change files or the record, or that fail with a reason. */
export type Action =
  | { readonly kind: "convert" }
  | BootstrapStep
  | JoinStep
  | RejoinStep
  /** Asks the leader at this address to add the member as a learner. */
  | { readonly kind: "apply"; readonly clusterId: string; readonly leader: string }
  /** Creates the pending files of a cluster of one, on a platform. Present files are put away. */
  | { readonly kind: "found"; readonly order: Order | null }
  /** Lets the record name the cluster of pending files. */
  | { readonly kind: "record" }
  /** Makes the own files a cluster of one. A copy takes the address of this member, and asks none of its former peers. */
  | { readonly kind: "force"; readonly isCopy: boolean }
  /** Saves that the files must not run again, because the member that shows it may be down at the next start. */
  | { readonly kind: "giveUp"; readonly standing: "removed" | "replaced" | "outdated" }
  /** Keeps the files from running until an operator acts, because another cluster, found at `address`, takes precedence. */
  | { readonly kind: "fence"; readonly why: "replaced" | "rival" | "claimed"; readonly address: string }
  /** Empties the data directory, and deletes nothing. */
  | { readonly kind: "putAway" }
  /** Makes an order void for good. With `needsRead`, a majority must first confirm the leader. */
  | { readonly kind: "refuseOrder"; readonly text: string; readonly needsRead: boolean }
  | RefuseStep;

export interface RefuseStep {
  readonly kind: "refuse";
  readonly why:
    | "noFiles"
    | "invalidFlags"
    | "notListed"
    | "hasRunBefore"
    | "otherId"
    | "duplicate"
    | "forceRefused"
    | "forked"
    | "claimed";
  /** The id that the cluster has for this address. */
  readonly listedId?: MemberId;
}

/** Repairs and opens the files, and serves. A member that serves goes on. */
export interface ServeStep {
  readonly kind: "serve";
  readonly advice: Advice | null;
  /** A member of a second cluster that has replaced the same one as this cluster, or of a former cluster that goes on. */
  readonly rival: Holder | null;
}

export interface WaitStep {
  readonly kind: "wait";
  readonly obstacle: Obstacle;
  readonly advice: Advice | null;
}

/** advice.ts has the text for each. */
export type Obstacle =
  | "listening"
  | "called"
  | "searching"
  | "noPlatform"
  | "notWanted"
  | "notAllEmpty"
  | "noCluster"
  | "earlierCluster"
  | "noLeader"
  | "severalClusters"
  | "removed"
  | "otherCluster"
  | "namedAsLost"
  | "copy"
  | "cannotRun";

/** What the operator is told about a cluster and its order. */
export interface Advice {
  readonly clusterId: string;
  /** "": none is given. */
  readonly order: string;
  /** Why the order has no effect; "" if it has. */
  readonly objection: string;
  readonly members: readonly CountedMember[];
  /** Whether the silent voters are enough to serve without the others. */
  readonly mayServeElsewhere: boolean;
  /** null: nothing but starting the silent members can help, or nothing is needed. */
  readonly remedy: Remedy | null;
}

export type Remedy =
  | Order
  | { readonly kind: "scale"; readonly size: number }
  | { readonly kind: "removeOrder" }
  /** These members serve another cluster, and only the operator knows which one has the right data. */
  | { readonly kind: "chooseCluster"; readonly others: readonly CountedMember[] }
  /** The order is right, and this member has to carry it out. */
  | { readonly kind: "awaitMember"; readonly name: string };

/** A member that a cluster has, or is to have. A holder has files of that cluster. */
export type CountedMember = SurveyedPeer & { readonly name: string; readonly ordinal: number | null };

export function waitStep(obstacle: Obstacle, advice: Advice | null = null): WaitStep {
  return { kind: "wait", obstacle, advice };
}
