/** The results of `decide`. act.ts carries them out. */
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { ClaimingCluster, ReplicaState, SurveyedPeer } from "./facts.ts";
import type { BootstrapStep, JoinStep, RejoinStep } from "./intent.ts";
import type { RecoveryOrder } from "./order.ts";

export type StartupStep =
  /** Requests for more facts: "survey" asks the peers for their state, and "examine" reads this member's log. */
  { readonly kind: "survey" } | { readonly kind: "examine" } | ServeStep | WaitStep | StepWithSideEffects;

/** The steps that change the member's files or the platform's cluster record. Also includes "refuse", which fails the start. */
export type StepWithSideEffects =
  | { readonly kind: "convert" }
  | BootstrapStep
  | JoinStep
  | RejoinStep
  /** Asks the leader at this address to add the member as a learner. */
  | { readonly kind: "apply"; readonly clusterId: string; readonly leader: string }
  /** Bootstraps a one-member cluster, which serves only after it is registered on the platform. Existing files are set aside. */
  | { readonly kind: "found"; readonly order: RecoveryOrder | null }
  /** Stores the id of this member's new cluster on the platform. Only the cluster whose id is stored there may serve. */
  | { readonly kind: "record" }
  /**
   * Forces a one-member cluster from this member's files. `isCopy` means that the files were copied from another
   * deployment, such as another Kubernetes namespace. A copy still lists the original member's address, so the step
   * replaces that address with this member's. It does not contact the original cluster.
   */
  | { readonly kind: "force"; readonly isCopy: boolean }
  /**
   * Marks the member's files as permanently unusable. The mark is written to disk, because the peer that reported them
   * as obsolete may be down at the next start.
   */
  | { readonly kind: "giveUp"; readonly standing: "removed" | "replaced" | "outdated" }
  /**
   * Stops the member from serving, because another cluster, found at `address`, takes precedence. With a `claim`, the
   * member goes on to rejoin that cluster. Otherwise an operator must act.
   */
  | {
      readonly kind: "fence";
      readonly why: "replaced" | "rival" | "claimed";
      readonly address: string;
      readonly claim?: ClaimingCluster;
    }
  /** Sets the member's files aside in a subdirectory. */
  | { readonly kind: "putAway" }
  /**
   * Invalidates a recovery order permanently, because the cluster works without a recovery. If `needsRead` is set, the
   * member first confirms with a linearizable read that the cluster works.
   */
  | { readonly kind: "refuseOrder"; readonly text: string; readonly needsRead: boolean }
  | StartupRefusalStep;

export interface StartupRefusalStep {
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
  /** The member id under which the cluster lists this member's address. */
  readonly memberIdAtOwnAddress?: MemberId;
}

/** A starting member repairs its files if necessary, opens them, and begins to serve. A serving member just continues. */
export interface ServeStep {
  readonly kind: "serve";
  readonly advice: RecoveryAdvice | null;
  /**
   * A member of a competing cluster, if any. Clusters compete in two cases:
   * - Members A and B were in the same cluster, and each has forced its own new cluster.
   * - A replaced cluster is still running beside its replacement.
   */
  readonly memberOfCompetingCluster: ReplicaState | null;
}

export interface WaitStep {
  readonly kind: "wait";
  readonly waitReason: WaitReason;
  readonly advice: RecoveryAdvice | null;
}

/** The reason why a member waits. advice.ts has the message for each. */
export type WaitReason =
  | "listening"
  | "called"
  | "claimed"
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
  | "outvoted"
  | "copy"
  | "cannotRun";

/** What the operator is told about a cluster and its recovery order. */
export interface RecoveryAdvice {
  readonly clusterId: string;
  /** The recovery order's text; "" if there is none. */
  readonly recoveryOrderText: string;
  /** Why the recovery order is ignored; "" if it is not. */
  readonly whyRecoveryOrderIsIgnored: string;
  readonly members: readonly SurveyedMember[];
  /** Whether the unreachable voters are a majority, and so may be serving behind a partition. */
  readonly isMajorityUnreachable: boolean;
  /** What the operator should do. Null if nothing is needed. Also null if the only fix is to start the unreachable members. */
  readonly remedy: Remedy | null;
}

export type Remedy =
  | RecoveryOrder
  | { readonly kind: "scale"; readonly size: number }
  | { readonly kind: "lowerFirstOrdinal"; readonly ordinal: number }
  | { readonly kind: "removeOrder" }
  /**
   * There are two clusters: `RecoveryAdvice.clusterId`, and the cluster that `others` serve. Only the operator knows
   * which has the right data.
   */
  | { readonly kind: "chooseCluster"; readonly others: readonly SurveyedMember[] }
  /** The recovery order is valid, and the member called `name` has yet to carry it out. */
  | { readonly kind: "awaitMember"; readonly name: string };

/** A member that the cluster has or should have, with its survey answer. */
export type SurveyedMember = SurveyedPeer & { readonly name: string; readonly ordinal: number | null };

export function waitStep(obstacle: WaitReason, advice: RecoveryAdvice | null = null): WaitStep {
  return { kind: "wait", waitReason: obstacle, advice };
}
