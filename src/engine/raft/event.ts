import type { Configuration } from "./configuration.ts";
import type { LogIndex, MemberId, Term } from "./entry.ts";

/** Something that happened in the core, for logs and traces only. No behaviour may depend on events. */
export type RaftEvent =
  | { readonly kind: "becameFollower"; readonly term: Term; readonly reason: StepDownReason }
  | { readonly kind: "becamePreCandidate"; readonly term: Term }
  | { readonly kind: "becameCandidate"; readonly term: Term }
  | { readonly kind: "becameLeader"; readonly term: Term }
  | { readonly kind: "leaderKnown"; readonly term: Term; readonly leaderId: MemberId }
  /** The leader's process is evidently gone. */
  | { readonly kind: "leaderGone"; readonly term: Term; readonly leaderId: MemberId }
  | { readonly kind: "truncated"; readonly from: LogIndex; readonly lastIndex: LogIndex }
  /** The log up to `through` was discarded; a snapshot replaces it. */
  | { readonly kind: "compacted"; readonly through: LogIndex; readonly snapshotIndex: LogIndex }
  /** A leader's snapshot replaced the state and the whole log. */
  | { readonly kind: "installed"; readonly index: LogIndex; readonly term: Term }
  /** A follower's disk lost entries after `matchIndex` that the follower had acknowledged. */
  | { readonly kind: "followerLostEntries"; readonly followerId: MemberId; readonly matchIndex: LogIndex }
  /** A server that started with an empty disk has caught up and takes part in elections again. */
  | { readonly kind: "votesAgain"; readonly term: Term }
  /** Another configuration is in effect: a new one was appended, or an uncommitted one was truncated. */
  | { readonly kind: "configurationChanged"; readonly index: LogIndex; readonly configuration: Configuration }
  /** This leader asked `to` to take over. */
  | { readonly kind: "transferStarted"; readonly term: Term; readonly to: MemberId }
  /** `to` did not take over in time, so this leader continues. */
  | { readonly kind: "transferFailed"; readonly term: Term; readonly to: MemberId }
  /**
   * This server refused a request that no correct leader could send: it conflicts with committed entries, or comes from
   * a second leader in the same term.
   */
  | { readonly kind: "refused"; readonly leaderId: MemberId; readonly term: Term; readonly why: string };

/** Why a server became a follower. */
export type StepDownReason =
  | "higherTerm"
  /** A candidate, or pre-candidate, received a request from the leader of its term. */
  | "otherLeader"
  /** A leader could not reach a majority for an election timeout. */
  | "noQuorum"
  /** The leader's disk is full, while other members have free space. */
  | "diskFull"
  /** The leader resigned, for example because its entries did not reach the followers (node/checks/leader-fitness.ts). */
  | "gaveWay"
  /** A leader was removed from the cluster. */
  | "removed";
