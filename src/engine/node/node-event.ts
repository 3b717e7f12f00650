import type { LogIndex, MemberId, Term } from "../raft/entry.ts";
import type { RaftEvent } from "../raft/event.ts";
import type { Latency } from "./placement/latency.ts";
import type { Repair } from "./repair/repairs.ts";

export type ResignationReason = "followersCannotCall" | "entriesDoNotArrive" | "diskBlocksFollower";

/** Something that happened in the core or its driver. For logs and traces, never for decisions. */
export type NodeEvent =
  | RaftEvent
  /** This server has taken a snapshot of its state. */
  | { readonly kind: "snapshotTaken"; readonly index: LogIndex; readonly term: Term; readonly bytes: number }
  /** This server failed to take a snapshot, and will try again later. */
  | { readonly kind: "snapshotFailed"; readonly why: string }
  /** A transfer to a follower begins or resumes. */
  | { readonly kind: "snapshotSending"; readonly to: MemberId; readonly index: LogIndex }
  | { readonly kind: "snapshotSent"; readonly to: MemberId; readonly index: LogIndex }
  /** The snapshot that a follower needs could not be read. */
  | { readonly kind: "snapshotUnreadable"; readonly to: MemberId; readonly why: string }
  /** The first chunk of a leader's snapshot has arrived. */
  | { readonly kind: "snapshotReceiving"; readonly from: MemberId; readonly index: LogIndex }
  /** A received snapshot was dropped: it is damaged, or the disk is full. */
  | { readonly kind: "snapshotRefused"; readonly from: MemberId; readonly why: string }
  /** Old log files are deleted although `holder` needs them, because they take more than `maxBytes`. */
  | { readonly kind: "holdDropped"; readonly holder: string; readonly maxBytes: number }
  /** An old log file cannot be read. The member's own state does not depend on it. */
  | { readonly kind: "heldFileDamaged"; readonly path: string }
  | { readonly kind: "clusterVersionRaised"; readonly version: number }
  /** Watches, range reads or backups were cancelled, because they had pinned compacted revisions. `readers` is their number. */
  | { readonly kind: "slowClientsDropped"; readonly readers: number; readonly compactedRevision: number }
  /** This leader steps down because it cannot serve requests, and the other members can form a majority without it. */
  | { readonly kind: "givingWay"; readonly term: Term; readonly why: ResignationReason }
  /** This leader gives way, because a write takes `latencyMs`, and would take `expectedMs` if `to` led. */
  | {
      readonly kind: "outranked";
      readonly term: Term;
      readonly to: MemberId;
      readonly why: keyof Latency;
      readonly latencyMs: number;
      readonly expectedMs: number;
    }
  /** A file other than a segment has failed an integrity check. It will be rewritten from the state in memory. */
  | { readonly kind: "fileDamaged"; readonly path: string }
  | ({ readonly kind: "repaired" } & Repair)
  /** A damaged value cannot be repaired: either no intact copy exists, or no peer has supplied one for several seconds. */
  | { readonly kind: "valueMissing"; readonly what: string; readonly why: string }
  /** This leader's wall clock is far from the other voters', so revisions are stamped with the median time. */
  | { readonly kind: "clockDiffers"; readonly aheadMs: number }
  /** A member's log history has diverged from this member's. */
  | { readonly kind: "otherHistory"; readonly memberId: MemberId; readonly commitIndex: LogIndex }
  /** A disk write hangs. "diskResponds" follows when it completes. */
  | { readonly kind: "diskStalled" }
  | { readonly kind: "diskResponds" }
  /** This leader has compared the states at `index`. `hashes` has "id=hash" for each member that answered. */
  | {
      readonly kind: "statesEqual" | "statesDiffer";
      readonly index: LogIndex;
      readonly hashes: readonly string[];
    }
  /** "diskShort": little disk space is free apart from the emergency reserve. "diskHasRoom": that shortage has ended. */
  | { readonly kind: "diskShort" | "diskHasRoom"; readonly reserveBytes: number }
  /** The disk is full, so writes are blocked. A "diskHasSpace" event follows when they resume. */
  | { readonly kind: "diskFull"; readonly why: string }
  | { readonly kind: "diskHasSpace" };
