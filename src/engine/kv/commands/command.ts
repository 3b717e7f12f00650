import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import type { AuthChange } from "../auth/auth-change.ts";
import type { AuthRefusal } from "../auth/auth-state.ts";
import type { ClusterInfoChange } from "../cluster-info.ts";
import type { LeaseId, Revision } from "../key-version.ts";
import type { SavedTtl } from "../leases.ts";
import type { DeleteOperation, PutOperation, TxnOperation, TransactionRefusal } from "../txn/transaction.ts";
import type { StandbyUpdate, StandbyUpdateRefusal } from "../standby/standby-step.ts";

/**
 * A replicated command of the state machine. Existing logs must stay readable, so new kinds may be added, but an
 * existing kind must never change.
 */
export type Command = CommandStamp &
  (
    | PutCommand
    | PutManyCommand
    | PutsFromLegacyLogCommand
    | EtcdWriteCommand
    | GrantLeaseCommand
    | RevokeLeaseCommand
    | SaveLeaseTtlsCommand
    | CompactCommand
    | JumpCommand
    | AuthCommand
    | ChangeClusterInfoCommand
    | UpdateStandbyCommand
  );

/** The time and author that are recorded for the revision that a command creates. */
export interface CommandStamp {
  /**
   * The leader's wall-clock time when it accepted the command. Absent or 0 if no leader has accepted the command yet,
   * or if the leader ran an earlier release.
   */
  readonly timeMs?: number | undefined;
  /** The client that sent the command (history/author.ts). Set by the member that receives the call. */
  readonly author?: ByteString | undefined;
}

/** Sets one key. Its log encoding is more compact than that of an EtcdWriteCommand. */
export interface PutCommand extends KeyValueToPut, DeduplicationIds {
  readonly kind: "put";
  /** A zero-copy view of `value`, if one is available. */
  readonly valueBytes?: ByteRange;
}

/** Sets several keys atomically. */
export interface PutManyCommand extends DeduplicationIds {
  readonly kind: "putMany";
  /** One or more writes, applied in order, so the last write to a key wins. */
  readonly writes: readonly KeyValueToPut[];
}

/**
 * Holds writes that were migrated from the log of an early release without revisions (see storage/legacy/). They set
 * their keys at revision 1. The migration has already dropped the duplicates that retries left in the old log. Only the
 * migration creates these commands, so they precede all other commands in the log.
 */
export interface PutsFromLegacyLogCommand extends DeduplicationIds {
  readonly kind: "baseWrites";
  readonly writes: readonly KeyValueToPut[];
  /** The hash of the writes. The retry window stores it under the client's request id. Empty if the command has no request id. */
  readonly fingerprint: string;
}

export interface KeyValueToPut {
  readonly key: ByteString;
  readonly value: ByteString;
}

/** A Put, DeleteRange or Txn of etcd's API, or a Delete of raft.proto. Its result is cached for retries. */
export interface EtcdWriteCommand extends DeduplicationIds {
  readonly kind: "operation";
  readonly operation: PutOperation | DeleteOperation | TxnOperation;
  /**
   * The operation is refused if its ranges can return more than this many keys. The value is never 0. If it is absent,
   * the result is limited by LEGACY_MAX_RESULT_BYTES instead.
   */
  readonly maxResultKeys?: number;
}

export interface GrantLeaseCommand extends DeduplicationIds {
  readonly kind: "grantLease";
  readonly lease: LeaseId;
  readonly ttlSeconds: number;
}

/** Ends a lease and deletes its keys. */
export interface RevokeLeaseCommand extends DeduplicationIds {
  readonly kind: "revokeLease";
  readonly lease: LeaseId;
}

/** Saves or clears the remaining TTL of leases, like etcd's lease checkpoint. */
export interface SaveLeaseTtlsCommand extends DeduplicationIds {
  readonly kind: "leaseTimes";
  /** The TTLs to save. A TTL is skipped if its lease has since been revoked or granted again. */
  readonly savedTtls: readonly SavedTtl[];
}

/** Discards the history before a revision. */
export interface CompactCommand extends DeduplicationIds {
  readonly kind: "compact";
  readonly revision: Revision;
}

/** Continues at a later revision, and discards the history (revision-jump.ts). Does nothing if the store has reached it. */
export interface JumpCommand extends DeduplicationIds {
  readonly kind: "jump";
  readonly revision: Revision;
}

/** Changes users or roles, or enables or disables authentication. */
export interface AuthCommand extends DeduplicationIds {
  readonly kind: "auth";
  readonly change: AuthChange;
}

/** Changes cluster metadata, such as a member's attributes or an alarm. */
export interface ChangeClusterInfoCommand extends DeduplicationIds {
  readonly kind: "clusterInfo";
  readonly change: ClusterInfoChange;
}

export interface UpdateStandbyCommand extends DeduplicationIds {
  readonly kind: "standby";
  readonly step: StandbyUpdate;
}

export type CommandContent = WithoutDeduplicationIds<Command>;

type WithoutDeduplicationIds<C> = C extends unknown ? Omit<C, keyof DeduplicationIds> : never;

/** Why a command was refused. A refused command changes nothing. */
export type CommandRefusal =
  TransactionRefusal | AuthRefusal | StandbyUpdateRefusal | "standby" | "leaseExists" | "noSpace" | "corrupt";

/** Identifies a write, so that it is applied once however often it is sent (retry-window.ts). */
export interface DeduplicationIds {
  /** The client's id for the write, or null if it gave none. */
  readonly request: ClientAssignedRequestId | null;
  /**
   * The id that a frontend or a forwarding member assigns to the write, so that its retries are recognized as
   * duplicates. Null if the sender does not retry, as with commands that a server proposes itself.
   */
  readonly routed: RetryIds | null;
}

/** The ids that a client assigns to a write. Do not rely on them being unique: some clients reuse them for different writes. */
export interface ClientAssignedRequestId {
  readonly clientId: number;
  readonly requestId: number;
}

/**
 * The ids that a router assigns to a call. They stay the same when the router resends the call. A router is a frontend,
 * a member that forwards a write, or a client with its own session (retries/sessions.ts).
 */
export interface RetryIds {
  /** Identifies the router. Never 0. */
  readonly routerId: number;
  /** The call's sequence number at its router, starting at 1. */
  readonly routerCall: number;
  /**
   * The number of the router's oldest unanswered call at the time this call began. It is between 1 and `routerCall`.
   * Calls with lower numbers will never be resent.
   */
  readonly pending: number;
}

/** Returns the writes of a put or a batch, which are hashed to recognise a retry. Quota checks use `possiblePuts` instead. */
export function nativePutsOf(command: Command): readonly (KeyValueToPut & Pick<PutCommand, "valueBytes">)[] {
  if (command.kind === "put") return [command];
  return command.kind === "putMany" ? command.writes : [];
}
