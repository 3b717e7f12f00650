/** Everything from which `decide` chooses a step. facts/ gathers it. */
import { assert } from "../../../base/assert.ts";
import type { ArchiveReach } from "../../../health/archive-choice.ts";
import { type Configuration, votersOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { LogEnd, RankedFiles } from "../../../engine/storage/recovery/survivor-ranking.ts";
import type { Intent } from "./intent.ts";
import type { PeerName, PlatformView } from "./platform.ts";

export interface Facts {
  readonly intent: Intent;
  readonly local: Local;
  /** null: the other members have not been asked. */
  readonly survey: Survey | null;
  readonly recalled: Recalled;
  /** How long the process has been waiting with open ports, or for its platform. */
  readonly waitedMs: number;
  /** How long the process has seen no leader of its cluster. */
  readonly leaderlessMs: number;
}

/** What the data directory has. */
export type Local = { readonly kind: "etcd" } | NoFiles | OwnFiles;

export interface NoFiles {
  readonly kind: "empty";
  /** A cluster whose files were set aside here; null: there is none. */
  readonly earlier: KnownCluster | null;
  /** The last order that this member has made void; "": none. */
  readonly refusedOrder: string;
}

export interface OwnFiles extends Mark {
  readonly kind: "files";
  readonly refusedOrder: string;
  readonly condition: Condition;
  /** Whether the previous start was told to force a cluster, and with which outcome (B6). */
  readonly lastForce: "none" | "done" | "refused";
  /** The addresses of members that the small files name. They may be outdated. */
  readonly listed: readonly string[];
  readonly formerClusters: readonly string[];
  /** Whether the files began a cluster of one, when another cluster may only have been down (P19). */
  readonly yieldsToClaims: boolean;
  /** Reading the log takes as long as a start. "unreadable": not even a force can use it. */
  readonly log: Holder | "unread" | "unreadable";
  /** "repairing": the member waits for others to supply data. "opened": it has read its files, and has not sent a message yet. */
  readonly phase: "closed" | "repairing" | "opened" | "serving";
}

export type Condition =
  | "intact"
  /** Other members may be able to supply what is damaged (P4). */
  | "damaged"
  /** A start has found damage that no other member can repair. */
  | "beyondRepair"
  /** The member has rejoined with other files since (P18). */
  | "retired"
  /** The files have another history than the cluster that goes on (D5, B7). */
  | "forked"
  /** The files have a cluster of one at an address that another cluster lists (P19). */
  | "claimed";

/** How files relate to their cluster. With a manual intent, it is always "member". */
export type Standing =
  /** The files begin a cluster that the record does not name yet. They never run. */
  | "pending"
  /** The member has not served clients yet. */
  | "new"
  | "member"
  /** A leader has confirmed the member's removal. */
  | "removed"
  /** The files are a copy from the time when the member was the only voter. */
  | "outdated"
  /** Another cluster has replaced that of the files. */
  | "replaced";

/** The content of raftkv-standing.json. Release 0.5 writes only the first four fields. */
export interface Mark {
  /** "": the files are too damaged to tell. */
  readonly clusterId: string;
  readonly id: MemberId;
  readonly standing: Standing;
  /** The cluster that pending files replace in the record; null or absent: none. */
  readonly replaces?: string | null;
  /** The order that has created pending files. */
  readonly order?: string;
  /** Where the log of pending files ended in the cluster from which they were forced. */
  readonly forcedAt?: LogEnd;
  /** Where members were running when the files were given up. */
  readonly contacts?: readonly string[];
}

export interface Survey {
  readonly peers: readonly SurveyedPeer[];
  /** null: there is no platform, or it does not answer. */
  readonly view: PlatformView | null;
  /** The members that the platform wants, or else the founders. */
  readonly wanted: readonly PeerName[];
  /** Why the platform or the list of founders has given no answer; "" if it has. */
  readonly failure: string;
  /** Whether a majority has confirmed that this member is removed. */
  readonly isRemoved: boolean;
}

export type SurveyedPeer = Presence & { readonly address: string };

/** What is found at an address. Only the first three say anything about the files there. */
export type Presence =
  | Holder
  | { readonly kind: "empty" }
  /** Its files will never run again. */
  | { readonly kind: "stopped" }
  /** A member runs, but does not tell where its log ends. */
  | { readonly kind: "starting"; readonly hasFiles: boolean }
  /** A stale name has led to an unrelated server (N2). */
  | { readonly kind: "stranger" }
  | { readonly kind: "silent" };

/** A member with files of a cluster. One that waits sends this as JSON, so fields can only be added. */
export interface Holder extends RankedFiles {
  readonly kind: "holder";
  readonly clusterId: string;
  /** null: its files are too damaged to tell. */
  readonly id: MemberId | null;
  readonly leaderId: MemberId | null;
  readonly term: number;
  /** Empty if it does not know them. */
  readonly members: Configuration;
  readonly configurationIndex: number;
  /** The members that were added, and have never started. */
  readonly unstarted: readonly MemberId[];
  readonly formerClusters: readonly string[];
  readonly refusedOrder: string;
  /** It has joined, and has not received the entry that adds it. So it cannot be forced. */
  readonly isBlank: boolean;
  /** Only a force can make its files run again. */
  readonly needsForce: boolean;
  /** Set while it is being forced (B10). */
  readonly forceState: "asking" | "decided" | "refused" | null;
  /** Only the advice uses these two. Absent: the member does not serve, so they are unknown. */
  readonly commitIndex?: number | undefined;
  readonly archives?: readonly ArchiveReach[] | undefined;
}

/** What a process has learned earlier. A restart forgets it. */
export interface Recalled {
  /** The last cluster that has answered, or has claimed this member. */
  readonly cluster: KnownCluster | null;
  /** The address under which another cluster has claimed this member (P19); null: none has. */
  readonly claimedAs: string | null;
  /** A cluster that has lately sent Raft's messages to this address, and no claim yet. */
  readonly calledBy: string | null;
  /** The last answer of the platform. */
  readonly view: PlatformView | null;
}

export interface KnownCluster {
  readonly clusterId: string;
  /** Where its other members may be. */
  readonly addresses: readonly string[];
}

export const NOTHING_RECALLED: Recalled = { cluster: null, claimedAs: null, calledBy: null, view: null };

export const NOBODY_ASKED: Survey = { peers: [], view: null, wanted: [], failure: "", isRemoved: false };

/** Returns a member that cannot vote, and of which only the end of its log is known. */
export function bareHolder(clusterId: string, last: LogEnd): Holder {
  return {
    kind: "holder",
    clusterId,
    id: null,
    leaderId: null,
    term: last.term ?? 0,
    last,
    damagedValues: 0,
    mayVote: false,
    members: [],
    configurationIndex: 0,
    unstarted: [],
    formerClusters: [],
    refusedOrder: "",
    isBlank: false,
    needsForce: false,
    forceState: null,
  };
}

export function holdersAmong<T extends Presence>(peers: readonly T[]): readonly (T & Holder)[] {
  return peers.filter((peer): peer is T & Holder => peer.kind === "holder");
}

/** Returns null unless the log has been read. */
export function ownLog(local: Local): Holder | null {
  return local.kind === "files" && typeof local.log !== "string" ? local.log : null;
}

export function isLeading({ id, leaderId }: Holder): boolean {
  return id !== null && leaderId === id;
}

export function isOnlyVoter({ id, mayVote, members }: Holder): boolean {
  const voters = votersOf(members);
  return mayVote && voters.length === 1 && voters[0] === id;
}

/** For the steps that `decide` has only for a member with files. */
export function filesOf({ local }: Facts): OwnFiles {
  assert(local.kind === "files", "the member has files");
  return local;
}
