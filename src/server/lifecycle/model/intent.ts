/** Defines the intent: what the operator allows a starting member to do. cli/ derives the intent from the flags and settings. */
import type { ArchiveSource } from "../../../backup/restore-source.ts";
import { assert } from "../../../base/assert.ts";
import type { RevisionBump } from "../../../engine/kv/revision-jump.ts";
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { AutoJoinSettings } from "./platform.ts";

export type StartupIntent = ManualMembershipIntent | AutoJoinIntent;

/** The intent of a member without --auto-join. The operator adds and removes members, and a member that cannot start exits. */
export interface ManualMembershipIntent {
  readonly kind: "manual";
  /** The member id from the flags. If null, it comes from the only member in the data directory, or from the cluster. */
  readonly id: MemberId | null;
  /** The addresses under which a cluster may list this member, "host:port". */
  readonly ownAddresses: readonly string[];
  /** How to create the files if there are none; null if they must exist. */
  readonly howToCreateFiles: MemberCreationMethod | null;
  /** Whether the member ignores `howToCreateFiles` and rejoins if a running cluster lists its address. */
  readonly rejoinsIfListedByCluster: boolean;
  /** Set by --force-new-cluster, which makes the member a cluster of one unless the previous start had the flag too. */
  readonly forceNewCluster: ForceNewClusterIntent | null;
}

/**
 * The intent of a member with --auto-join. Members add themselves to the cluster, and only a recovery order can replace
 * the cluster. A member that cannot start waits instead of exiting.
 */
export interface AutoJoinIntent extends AutoJoinSettings {
  readonly kind: "automatic";
  readonly origin: ClusterTokenAndBackup;
}

export interface ForceNewClusterIntent {
  readonly revisionBump: RevisionBump;
}

/** How a member with an empty data directory creates its files. */
export type MemberCreationMethod =
  | BootstrapStep
  | JoinStep
  | RejoinStep
  /**
   * The member looks up its id in the running cluster by its address. An "added" member has never started, and joins
   * with that id. A "lost" member has lost its files, and rejoins with that id.
   */
  | { readonly kind: "added" | "lost" }
  /** The flags that say how to create the member are invalid. `error` is the usage error. */
  | { readonly kind: "invalid"; readonly error: Error };

/** Creates the files of an initial member of a new cluster, once all initial members are running. */
export interface BootstrapStep extends NewClusterSpec {
  readonly kind: "bootstrap";
  readonly id: MemberId;
}

/**
 * Creates the files of a new member of a running cluster. `contacts` are addresses at which to look for that cluster.
 * If `clusterId` is set, servers of other clusters are ignored.
 */
export interface JoinStep {
  readonly kind: "join";
  readonly id: MemberId;
  readonly contacts: readonly string[];
  readonly clusterId?: string;
}

/** Creates new files for an existing member that has lost its data. */
export interface RejoinStep {
  readonly kind: "rejoin";
  readonly id: MemberId;
  readonly clusterId: string;
  /** The cluster's voters. */
  readonly members: Configuration;
  /** The clusters that this one has replaced. */
  readonly formerClusters?: readonly string[];
}

/** The token and the initial data of a new cluster. They must be the same at all initial members. */
export interface ClusterTokenAndBackup {
  /** A token that distinguishes clusters with the same addresses; null if there is none. */
  readonly token: string | null;
  /** The backup from which the cluster is restored; null if the cluster starts empty. */
  readonly backupPath: string | null;
  /** Set if `backupPath` is an archive. */
  readonly archive?: ArchiveSource | null;
  readonly revisionBump: RevisionBump;
}

/** A cluster that is to be created. */
export interface NewClusterSpec {
  /** The initial members, sorted by id. */
  readonly members: Configuration;
  /** The cluster token, and the backup to restore. By default, there is neither. */
  readonly origin?: ClusterTokenAndBackup;
  /** The text that error messages use to name the flags which must be the same at all members. */
  readonly flagNamesForMismatchError: string;
  /** Whether a restored cluster of one member gets `OwnFilesState.yieldsToClaims`, as an empty one does. */
  readonly yieldsAfterRestore?: true;
}

export const NO_CLUSTER_TOKEN_OR_BACKUP: ClusterTokenAndBackup = {
  token: null,
  backupPath: null,
  revisionBump: null,
};

/** Allows nothing but a start from existing files. */
export const EXISTING_FILES_ONLY_INTENT: ManualMembershipIntent = {
  kind: "manual",
  id: null,
  ownAddresses: [],
  howToCreateFiles: null,
  rejoinsIfListedByCluster: false,
  forceNewCluster: null,
};

/** Returns whether the member enters an existing cluster that lists its address, even if its flags say to create a new one. */
export function prefersJoiningToBootstrapping(intent: StartupIntent): boolean {
  return intent.kind === "automatic" || intent.rejoinsIfListedByCluster;
}

/** Returns the intent, and asserts that it is automatic. */
export function asAutoJoinIntent(intent: StartupIntent): AutoJoinIntent {
  assert(intent.kind === "automatic", "the intent is automatic");
  return intent;
}
