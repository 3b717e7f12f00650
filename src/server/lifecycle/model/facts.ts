/** The inputs from which `decide` chooses a member's next step. The modules in facts/ collect them. */
import { assert } from "../../../base/assert.ts";
import type { ArchiveProgressReport } from "../../../health/archive-choice.ts";
import { type Configuration, votersOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { LogEnd, SurvivorRankCriteria } from "../../../engine/storage/recovery/survivor-ranking.ts";
import type { StartupIntent } from "./intent.ts";
import type { NamedPeer, PlatformState } from "./platform.ts";

export interface StartupFacts {
  readonly intent: StartupIntent;
  readonly local: LocalState;
  /** The peers' answers; null if they have not been asked yet. */
  readonly survey: PeerSurvey | null;
  readonly rememberedFacts: RememberedFacts;
  /** The time since the starting member first began to wait, either for peers (with its ports open) or for the platform. */
  readonly waitedForPeersOrPlatformMs: number;
  /** The time since the process last saw a leader of its cluster, or since its start if it has seen none. */
  readonly leaderlessMs: number;
}

/** The content of the data directory: etcd's files, nothing, or a member's files. */
export type LocalState = { readonly kind: "etcd" } | NoFiles | OwnFilesState;

export interface NoFiles {
  readonly kind: "empty";
  /** The cluster whose files were set aside in this directory; null if there is none. */
  readonly clusterOfSetAsideFiles: ClusterIdAndAddresses | null;
  /** The text of the last recovery order that this member has permanently refused (the "refuseOrder" step); "" if none. */
  readonly refusedOrder: string;
}

export interface OwnFilesState extends OwnMembershipRecord {
  readonly kind: "files";
  readonly refusedOrder: string;
  readonly condition: FilesCondition;
  /** The outcome of --force-new-cluster at the previous start; "none" if the flag was absent. */
  readonly lastForceNewClusterOutcome: "none" | "done" | "refused";
  /**
   * The member addresses from the state file and the `peer-hint` file, which are readable without the log. They may be
   * outdated.
   */
  readonly savedMemberAddresses: readonly string[];
  /** By its TAG, the TERM of an order that a peer has printed, and that an election has cancelled (peer-hint.ts). */
  readonly cancelledOrderTerms: Readonly<Record<string, number>>;
  readonly formerClusters: readonly string[];
  /**
   * Whether this member must stop if another cluster lists its address (Claim RPC). Set if the member bootstrapped a
   * one-member cluster, either empty or with --auto-join. That bootstrap may have been a mistake: the member may belong
   * to an existing cluster that was merely down at the time.
   */
  readonly yieldsToClaims: boolean;
  /** The time since that bootstrap. Known only while the member serves, and only if its files record it. */
  readonly msSinceBootstrap?: number;
  /** The cluster for which these files have stopped serving, and which the member rejoins (claims.ts). */
  readonly claimingCluster?: ClaimingCluster;
  /**
   * A summary of the log. Reading the log is slow, so this stays "unread" until a decision needs it. "unreadable" means
   * that not even a forced start can use the log.
   */
  readonly logSummary: ReplicaState | "unread" | "unreadable";
  /**
   * The member's progress in starting. In "repairing", it waits for peers to supply data. In "opened", it has read its
   * files but sent no message yet.
   */
  readonly startupPhase: "closed" | "repairing" | "opened" | "serving";
}

export type FilesCondition =
  | "intact"
  /** Files are damaged, but other members may be able to supply the data. */
  | "damaged"
  /** While starting, the member has found damage that no other member can repair. */
  | "beyondRepair"
  /** These files are obsolete, because the member has rejoined its cluster with new files. */
  | "retired"
  /** The cluster has split into two histories, as after a forced start, and these files belong to the side that had to stop. */
  | "forked"
  /** This member is the only member of its cluster, but another cluster also lists its address as a member. */
  | "claimed";

/** How a member's files relate to the live cluster. Without --auto-join, the status is always "member". */
export type MembershipStatus =
  /** The files belong to a new cluster. The member must not serve until that cluster's id is stored on the platform. */
  | "pending"
  /** The member has not served clients yet. */
  | "new"
  | "member"
  /** A leader has confirmed the member's removal. */
  | "removed"
  /** The files are an old copy: they list this member as the only voter, but the cluster has grown since. */
  | "outdated"
  /** The files' cluster has been replaced by another one. */
  | "replaced";

/** The content of raftkv-standing.json. Release 0.5 writes only the first four fields. */
export interface OwnMembershipRecord {
  /** The files' cluster id; "" if they are too damaged to tell. */
  readonly clusterId: string;
  readonly id: MemberId;
  /** Whether the files may still serve, and if not, why. */
  readonly standing: MembershipStatus;
  /** The id of the cluster that `clusterId` replaces, if any. Set only while `standing` is "pending". */
  readonly replaces?: string | null;
  /** The recovery order that created this new cluster. Set only while `standing` is "pending". */
  readonly order?: string;
  /** The end of the log when this member forced the new cluster. Set only while `standing` is "pending". */
  readonly forcedAt?: LogEnd;
  /** The addresses of the members that were running when `standing` became "removed", "replaced" or "outdated". */
  readonly contacts?: readonly string[];
}

export interface PeerSurvey {
  readonly peers: readonly SurveyedPeer[];
  /** The platform's state; null if there is no platform or it does not respond. */
  readonly platformState: PlatformState | null;
  /** The desired members according to the platform, or else the initial members. */
  readonly desiredMembers: readonly NamedPeer[];
  /** Why the lookup of `desiredMembers` failed; "" if it succeeded. */
  readonly memberLookupFailure: string;
  /** Whether a majority has confirmed that this member is removed. */
  readonly isOwnRemovalConfirmed: boolean;
}

export type SurveyedPeer = PeerState & { readonly address: string };

/** What a survey finds at an address. Only `ReplicaState`, "empty" and "stopped" say what is on the peer's disk. */
export type PeerState =
  | ReplicaState
  | { readonly kind: "empty" }
  /** The peer has files, but will never serve from them again. */
  | { readonly kind: "stopped" }
  /**
   * The peer is running, but its state is unknown, usually because it is still starting. If the state is known, the kind
   * is "holder". `hasFiles` is false only if the peer itself has said that it supplies no files.
   */
  | { readonly kind: "starting"; readonly hasFiles: boolean }
  /** An unrelated server answered at the peer's address, because DNS is stale. */
  | { readonly kind: "stranger" }
  | { readonly kind: "silent" };

/**
 * The state of a member that has a cluster's files. While a member waits to start, it sends this state to its peers as
 * JSON. Fields may therefore be added, but not renamed or removed.
 */
export interface ReplicaState extends SurvivorRankCriteria {
  readonly kind: "holder";
  readonly clusterId: string;
  /** The member's id; null if its files are too damaged to tell. */
  readonly id: MemberId | null;
  readonly leaderId: MemberId | null;
  readonly term: number;
  /** The member's latest configuration; empty if unknown. */
  readonly members: Configuration;
  readonly configurationIndex: number;
  /** The members that were added, and have never started. */
  readonly unstarted: readonly MemberId[];
  /** The ids of the clusters that this member's cluster has replaced. */
  readonly formerClusters: readonly string[];
  /** The text of the last recovery order that this member has permanently refused (the "refuseOrder" step); "" if none. */
  readonly refusedOrder: string;
  /**
   * Whether the member is so new that its log does not yet have the entry that added it to the cluster. If so, it
   * cannot force a new cluster.
   */
  readonly isBlank: boolean;
  /** Whether the member cannot start normally from its files, so that their only remaining use is to force a new cluster. */
  readonly needsForce: boolean;
  /** The member's progress in forcing a new cluster; null if it is not doing so. */
  readonly forceState: "asking" | "decided" | "refused" | null;
  /** The random id of the member's process, from which the TAG of a recovery order comes. */
  readonly processId?: string | undefined;
  /** Set if the member has stopped because its history differs from that of the others. */
  readonly isForked?: boolean;
  /** Set while the member waits because this recovery order names it as lost. */
  readonly heldByOrder?: string | undefined;
  /** The commit index and archives are used only for advice to the operator. Absent unless the member serves. */
  readonly commitIndex?: number | undefined;
  readonly archives?: readonly ArchiveProgressReport[] | undefined;
}

/** What the process remembers from earlier surveys and calls. It is not stored. */
export interface RememberedFacts {
  /** The last cluster that has either answered a survey or sent this member a Claim RPC (facts/callers.ts). */
  readonly lastSeenCluster: ClusterIdAndAddresses | null;
  /** The address under which another cluster says that it lists this member (facts/callers.ts); null if none does. */
  readonly ownAddressInOtherCluster: string | null;
  /**
   * The id of a cluster that has recently sent Raft messages here, and so may count this server as a member. A
   * bootstrap waits for that cluster to send its member list (facts/callers.ts).
   */
  readonly idOfClusterThatBlocksBootstrap: string | null;
  /** Whether another machine has connected to the peer port. A far cluster does that seconds before its first message. */
  readonly wasDialedFromAnotherMachine: boolean;
  /** The last answer of the platform. */
  readonly platformState: PlatformState | null;
}

export interface ClusterIdAndAddresses {
  readonly clusterId: string;
  /** Addresses at which the cluster's other members may be running. */
  readonly addresses: readonly string[];
}

/** A cluster that has claimed this member, and lists it at `ownAddress`. */
export interface ClaimingCluster extends ClusterIdAndAddresses {
  readonly ownAddress: string;
}

export const NO_REMEMBERED_FACTS: RememberedFacts = {
  lastSeenCluster: null,
  ownAddressInOtherCluster: null,
  idOfClusterThatBlocksBootstrap: null,
  wasDialedFromAnotherMachine: false,
  platformState: null,
};

export const EMPTY_SURVEY: PeerSurvey = {
  peers: [],
  platformState: null,
  desiredMembers: [],
  memberLookupFailure: "",
  isOwnRemovalConfirmed: false,
};

/**
 * Builds a `ReplicaState` when nothing is known about a member except its cluster id and its last log entry. `mayVote`
 * is false, so the member does not count toward a majority.
 */
export function replicaStateFromLogEnd(clusterId: string, last: LogEnd): ReplicaState {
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

export function peersWithData<T extends PeerState>(peers: readonly T[]): readonly (T & ReplicaState)[] {
  return peers.filter((peer): peer is T & ReplicaState => peer.kind === "holder");
}

/** Returns the summary of this member's log; null unless the log has been read. */
export function ownReplicaState(local: LocalState): ReplicaState | null {
  return local.kind === "files" && typeof local.logSummary !== "string" ? local.logSummary : null;
}

export function isLeading({ id, leaderId }: ReplicaState): boolean {
  return id !== null && leaderId === id;
}

export function isOnlyVoter({ id, mayVote, members }: ReplicaState): boolean {
  const voters = votersOf(members);
  return mayVote && voters.length === 1 && voters[0] === id;
}

/** Returns the member's files, and asserts that it has some. */
export function requireOwnFiles({ local }: StartupFacts): OwnFilesState {
  assert(local.kind === "files", "the member has files");
  return local;
}
