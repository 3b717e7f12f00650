import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import type { AuthChange } from "../auth/auth-change.ts";
import type { AuthRefusal } from "../auth/auth-state.ts";
import type { InfoChange } from "../cluster-info.ts";
import type { LeaseId, Revision } from "../key-version.ts";
import type { SavedTtl } from "../leases.ts";
import type { DeleteOperation, PutOperation, Transaction, TransactionRefusal } from "../txn/transaction.ts";
import type { StandbyStep, StepRefusal } from "../standby/standby-step.ts";

/** Everything that can change the store. Commands stay in the log: kinds may be added, but never changed. */
export type Command = CommandStamp &
  (
    | PutCommand
    | PutManyCommand
    | BaseWritesCommand
    | OperationCommand
    | GrantLeaseCommand
    | RevokeLeaseCommand
    | LeaseTimesCommand
    | CompactCommand
    | AuthCommand
    | ClusterInfoCommand
    | StandbyCommand
  );

/** What the revision of a command is stamped with. */
export interface CommandStamp {
  /** The leader's time of day. Absent or 0: the leader was of an earlier release, or has not got the command yet. */
  readonly timeMs?: number | undefined;
  /** See history/author.ts. The member that takes the call sets it. */
  readonly author?: ByteString | undefined;
}

/** Sets a key, in a few bytes of the log. */
export interface PutCommand extends Write, WriteIds {
  readonly kind: "put";
  /** The same as `value`, if that is quicker to get. */
  readonly valueBytes?: ByteRange;
}

/** Sets many keys, or none of them. */
export interface PutManyCommand extends WriteIds {
  readonly kind: "putMany";
  /** At least one. They take effect in this order, so that the last write to a key wins. */
  readonly writes: readonly Write[];
}

/**
 * A write of the release that had no revisions (storage/legacy/). It sets its keys at revision 1, and is known not to be a
 * repeat. Nobody proposes one, so they come before all other commands.
 */
export interface BaseWritesCommand extends WriteIds {
  readonly kind: "baseWrites";
  readonly writes: readonly Write[];
  /** What `request` is remembered with; "" without one. */
  readonly fingerprint: string;
}

export interface Write {
  readonly key: ByteString;
  readonly value: ByteString;
}

/** What a client of etcd asks for. Its result is remembered for a retry. */
export interface OperationCommand extends WriteIds {
  readonly kind: "operation";
  readonly operation: PutOperation | DeleteOperation | Transaction;
  /** It is refused if its ranges can return more keys. Above 0. Absent: IMPLIED_MAX_RESULT_BYTES applies. */
  readonly maxResultKeys?: number;
}

export interface GrantLeaseCommand extends WriteIds {
  readonly kind: "grantLease";
  readonly lease: LeaseId;
  readonly ttlSeconds: number;
}

/** Ends a lease and deletes its keys. */
export interface RevokeLeaseCommand extends WriteIds {
  readonly kind: "revokeLease";
  readonly lease: LeaseId;
}

/** Saves or forgets how much time leases have left. Only leaders propose it, from cluster version 2 on. */
export interface LeaseTimesCommand extends WriteIds {
  readonly kind: "leaseTimes";
  /** Those of leases that are gone, or were granted again, are skipped. */
  readonly savedTtls: readonly SavedTtl[];
}

/** Forgets what only reads before the revision need. */
export interface CompactCommand extends WriteIds {
  readonly kind: "compact";
  readonly revision: Revision;
}

/** Changes users, roles, or whether they count. */
export interface AuthCommand extends WriteIds {
  readonly kind: "auth";
  readonly change: AuthChange;
}

/** Changes the attributes of a member, or an alarm. */
export interface ClusterInfoCommand extends WriteIds {
  readonly kind: "clusterInfo";
  readonly change: InfoChange;
}

export interface StandbyCommand extends WriteIds {
  readonly kind: "standby";
  readonly step: StandbyStep;
}

/** A command without its ids. */
export type CommandContent = WithoutIds<Command>;

type WithoutIds<C> = C extends unknown ? Omit<C, keyof WriteIds> : never;

/** Why a command was refused. Then it has changed nothing. */
export type CommandRefusal =
  TransactionRefusal | AuthRefusal | StepRefusal | "standby" | "leaseExists" | "noSpace" | "corrupt";

/** Identifies a write, so that it is applied once however often it is sent (retry-window.ts). */
export interface WriteIds {
  /** null: the client gave the write no id. */
  readonly request: RequestId | null;
  /** null: nothing sends the write again. */
  readonly routed: RoutedCall | null;
}

/** The ids that a client gives to a write. Some clients use one pair for different writes. */
export interface RequestId {
  readonly clientId: number;
  readonly requestId: number;
}

/** The ids that a frontend gives to a client call. They are the same every time that it sends the call. */
export interface RoutedCall {
  /** Identifies a frontend process. Never 0. */
  readonly routerId: number;
  /** Counts the calls of the frontend, from 1 on. */
  readonly routerCall: number;
  /**
   * The lowest call of the frontend that had no answer when this one got its number, from 1 to `routerCall`. The
   * frontend does not send lower ones again.
   */
  readonly pending: number;
}

/** Returns the writes of a put or a batch, which identify it in a retry. Checks of space use `possiblePuts`. */
export function writesOf(command: Command): readonly (Write & Pick<PutCommand, "valueBytes">)[] {
  if (command.kind === "put") return [command];
  return command.kind === "putMany" ? command.writes : [];
}
