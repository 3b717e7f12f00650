/** What the operator allows a member to do at its start. cli/ translates all flags and settings into it. */
import type { ArchiveSource } from "../../../backup/restore-source.ts";
import { assert } from "../../../base/assert.ts";
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { AutoJoin } from "./platform.ts";

export type Intent = ManualIntent | AutomaticIntent;

/** The operator adds and removes members. A member that cannot start exits. */
export interface ManualIntent {
  readonly kind: "manual";
  /** null: the data directory has one member at most, and its files or its cluster have the id. */
  readonly id: MemberId | null;
  /** The addresses under which a cluster may list this member, "host:port". */
  readonly addresses: readonly string[];
  /** null: the files must exist. */
  readonly creation: Creation | null;
  /** Whether a cluster that lists the member's address overrules `creation` (P19). */
  readonly rejoinsIfListed: boolean;
  /** Makes the member a cluster of one, unless the previous start had this, too (B6); null: it stays in its cluster. */
  readonly force: ForcedStart | null;
}

/** Members add themselves, and only an order replaces their cluster. A member that cannot start waits. */
export interface AutomaticIntent extends AutoJoin {
  readonly kind: "automatic";
  readonly origin: Origin;
}

export interface ForcedStart {
  /** What is added to the revision. */
  readonly bump: number;
}

/** How a member without files gets them. */
export type Creation =
  | BootstrapStep
  | JoinStep
  | RejoinStep
  /** The running cluster has the member's id. It lists the member as one that has never started, or that has lost its files. */
  | { readonly kind: "added" | "lost" }
  /** The flags allow none of these. */
  | { readonly kind: "invalid"; readonly error: Error };

/** Creates one of the first members of a cluster, when all of them are running. */
export interface BootstrapStep extends NewCluster {
  readonly kind: "bootstrap";
  readonly id: MemberId;
}

/** Creates a member that is to be added. With `clusterId`, other clusters at the `contacts` are ignored. */
export interface JoinStep {
  readonly kind: "join";
  readonly id: MemberId;
  readonly contacts: readonly string[];
  readonly clusterId?: string;
}

/** Gives a listed member new files. */
export interface RejoinStep {
  readonly kind: "rejoin";
  readonly id: MemberId;
  readonly clusterId: string;
  /** All voters. */
  readonly members: Configuration;
  /** The clusters that this one has replaced. */
  readonly formerClusters?: readonly string[];
}

/** What the first members must agree on besides their addresses. */
export interface Origin {
  /** Tells clusters with the same addresses apart; null: none. */
  readonly token: string | null;
  /** The backup whose data the cluster begins with; null: it is empty. */
  readonly backupPath: string | null;
  /** Set if `backupPath` is an archive. */
  readonly archive?: ArchiveSource | null;
  /** What is added to the revision of the backup. */
  readonly bump: number;
}

/** A cluster that is to be created. */
export interface NewCluster {
  /** Ascending by id. */
  readonly members: Configuration;
  /** Default: no token and no backup. */
  readonly origin?: Origin;
  /** Default: a random one. */
  readonly clusterId?: string;
  /** For errors: the flags that must be the same at all members. */
  readonly sharedFlags: string;
}

export const EMPTY_ORIGIN: Origin = { token: null, backupPath: null, bump: 0 };

/** Allows nothing but a start from existing files. */
export const RESUME_ONLY: ManualIntent = {
  kind: "manual",
  id: null,
  addresses: [],
  creation: null,
  rejoinsIfListed: false,
  force: null,
};

/** Returns whether the member gives way to a cluster that lists its address (P19). */
export function heedsClaims(intent: Intent): boolean {
  return intent.kind === "automatic" || intent.rejoinsIfListed;
}

/** For the steps that `decide` has only for an automatic intent. */
export function automaticOf(intent: Intent): AutomaticIntent {
  assert(intent.kind === "automatic", "the intent is automatic");
  return intent;
}
