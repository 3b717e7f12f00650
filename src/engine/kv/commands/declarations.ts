/**
 * Declares each kind of command: its encoding, its cluster version, the rights that it needs, and its effect on space.
 * To add a command, add its type to command.ts. The compiler then asks for its declaration here, and for its case in change.ts.
 */
import { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import { decodeAuthChange, encodeAuthChange } from "../auth/auth-change.ts";
import { parseClusterInfoChange } from "../cluster-info.ts";
import type { Command, PutCommand, KeyValueToPut, CommandContent, DeduplicationIds } from "./command.ts";
import { NO_LEASE } from "../key-version.ts";
import type { SavedTtl } from "../leases.ts";
import { isRequestFingerprint } from "../retries/retry-window.ts";
import { putsOf, type PutOperation } from "../txn/transaction.ts";
import { decodeWriteList, encodeWriteList } from "./write-codec.ts";
import {
  permissionsNeededForOperation,
  permissionsNeededForLease,
  type LeaseOnlyStoreReader,
  type RequiredPermission,
} from "../auth/required-permissions.ts";
import { singleKeyRange } from "../key-range.ts";
import { addsData, decodeStandbyUpdate, encodeStandbyUpdate } from "../standby/standby-step.ts";

/** Describes one kind of command. All fields are required, so that a new command cannot skip a check by omission. */
interface CommandDeclaration<C extends CommandContent> {
  /**
   * The number that identifies this kind of command in a log entry's `kind` field. The numbers 1 and 2 are reserved for
   * entries that carry no command.
   */
  readonly kindNumberInLog: number;
  /**
   * The command's encoder and decoder. "inline" means that command-codec.ts has a hand-written fast path for this
   * frequent command.
   */
  readonly codec: C["kind"] extends "put" | "operation" ? "inline" : Codec<C>;
  /** Returns the rights that a user needs, besides the right to call the method. */
  requiredPermissions(command: C, store: LeaseOnlyStoreReader): Iterable<RequiredPermission>;
  /**
   * Returns whether `requiredPermissions` depends on the keys of a lease. If so, a member catches up with the leader
   * before it checks permissions.
   */
  authDependsOnLeaseKeys(command: C): boolean;
  /**
   * What the command modifies:
   * - "store": keys, their history, or leases. The CORRUPT alarm blocks these commands.
   * - "rights": users and roles.
   * - "metadata": anything else.
   */
  readonly modifiedPartOfState: "store" | "rights" | "metadata";
  /**
   * Returns whether the command may add data. Such a command is refused if the disk is full, the store's quota is
   * exceeded, or the NOSPACE alarm is active.
   */
  mayAddData(command: C): boolean;
  /** Returns every put that the command may perform. Quotas count the keys and values of these puts. */
  possiblePuts(command: C): readonly PossiblePut[];
  /**
   * Returns whether the command changes user data. A continuous backup counts as out of date only if such a command has
   * not been archived yet.
   */
  changesUserData(command: C): boolean;
  /** Returns the name of the command's type for metrics, such as "Txn". It is etcd's name where etcd has one. */
  metricLabel(command: C): string;
}

interface Codec<C> {
  encode(command: C): readonly Field[];
  /** Decodes the command from a log entry. Throws RaftKvError "invalidArgument" if its fields are invalid. */
  decode(entry: ProtoFields, ids: DeduplicationIds): C;
}

/** A put that a command may perform. If `value` is null, the key keeps its value. */
type PossiblePut = Pick<PutOperation, "key" | "value"> & Pick<PutCommand, "valueBytes">;

/** Field numbers of LogEntry in raft.proto. The fields for puts, operations, request ids and stamps are in command-codec.ts. */
const BATCH_FIELD = 21;
const LEASE_FIELD = 24;
const TTL_SECONDS_FIELD = 25;
const REVISION_FIELD = 26;
const AUTH_CHANGE_FIELD = 27;
export const CLUSTER_INFO_CHANGE_FIELD = 28;
const SAVED_TTL_FIELD = 33;
const WRITES_FINGERPRINT_FIELD = 40;
const STANDBY_UPDATE_FIELD = 43;

const METRIC_LABEL_BY_OPERATION = { put: "Put", delete: "DeleteRange", transaction: "Txn" } as const;

const alwaysTrue = (): boolean => true;
const alwaysFalse = (): boolean => false;
const alwaysEmpty = (): readonly never[] => [];

export const COMMAND_DECLARATIONS: { readonly [C in CommandContent as C["kind"]]: CommandDeclaration<C> } = {
  put: {
    kindNumberInLog: 0,
    codec: "inline",
    requiredPermissions: (put) => [permissionNeededForPut(put)],
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    mayAddData: alwaysTrue,
    possiblePuts: (put) => [put],
    changesUserData: alwaysTrue,
    metricLabel: () => "Put",
  },
  putMany: {
    kindNumberInLog: 3,
    codec: {
      encode: ({ writes }) => [[BATCH_FIELD, encodeWriteList(writes)]],
      decode: (entry) => {
        const writes = decodeBatchOfPuts(entry);
        if (writes.length === 0) throw invalidArgumentError("the batch of an entry is empty");
        return { kind: "putMany", writes };
      },
    },
    requiredPermissions: ({ writes }) => writes.map(permissionNeededForPut),
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    mayAddData: alwaysTrue,
    possiblePuts: ({ writes }) => writes,
    changesUserData: alwaysTrue,
    metricLabel: () => "Txn",
  },
  operation: {
    kindNumberInLog: 4,
    codec: "inline",
    requiredPermissions: ({ operation }, store) => permissionsNeededForOperation(operation, store),
    authDependsOnLeaseKeys: ({ operation }) =>
      putsOf(operation).some(({ lease }) => (lease ?? NO_LEASE) !== NO_LEASE),
    modifiedPartOfState: "store",
    mayAddData: ({ operation }) => putsOf(operation).length > 0,
    possiblePuts: ({ operation }) => putsOf(operation),
    changesUserData: alwaysTrue,
    metricLabel: ({ operation }) => METRIC_LABEL_BY_OPERATION[operation.kind],
  },
  grantLease: {
    kindNumberInLog: 5,
    codec: {
      encode: ({ lease, ttlSeconds }) => [
        [LEASE_FIELD, lease],
        [TTL_SECONDS_FIELD, ttlSeconds],
      ],
      decode: (entry) => ({
        kind: "grantLease",
        lease: entry.bigIntegerField(LEASE_FIELD),
        ttlSeconds: entry.integerField(TTL_SECONDS_FIELD),
      }),
    },
    requiredPermissions: alwaysEmpty,
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    mayAddData: alwaysTrue,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysTrue,
    metricLabel: () => "LeaseGrant",
  },
  revokeLease: {
    kindNumberInLog: 6,
    codec: {
      encode: ({ lease }) => [[LEASE_FIELD, lease]],
      decode: (entry) => ({ kind: "revokeLease", lease: entry.bigIntegerField(LEASE_FIELD) }),
    },
    requiredPermissions: ({ lease }, store) => permissionsNeededForLease(lease, store),
    authDependsOnLeaseKeys: ({ lease }) => lease !== NO_LEASE,
    modifiedPartOfState: "store",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysTrue,
    metricLabel: () => "LeaseRevoke",
  },
  compact: {
    kindNumberInLog: 7,
    codec: {
      encode: ({ revision }) => [[REVISION_FIELD, revision]],
      decode: (entry) => ({
        kind: "compact",
        revision: entry.integerField(REVISION_FIELD),
      }),
    },
    requiredPermissions: alwaysEmpty,
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysFalse,
    metricLabel: () => "Compaction",
  },
  auth: {
    kindNumberInLog: 8,
    codec: {
      encode: ({ change }) => [[AUTH_CHANGE_FIELD, encodeAuthChange(change)]],
      decode: (entry) => {
        const message = entry.repeatedMessageField(AUTH_CHANGE_FIELD).at(-1);
        if (message === undefined) throw invalidArgumentError("an entry has no change of users or roles");
        return { kind: "auth", change: decodeAuthChange(message) };
      },
    },
    requiredPermissions: alwaysEmpty,
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "rights",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysTrue,
    metricLabel: () => "Auth",
  },
  clusterInfo: {
    kindNumberInLog: 9,
    codec: {
      encode: ({ change }) => [[CLUSTER_INFO_CHANGE_FIELD, JSON.stringify(change)]],
      decode: (entry) => {
        const change = parseClusterInfoChange(entry.byteStringField(CLUSTER_INFO_CHANGE_FIELD));
        if (change === null) throw invalidArgumentError("an entry has no change of a member or an alarm");
        return { kind: "clusterInfo", change };
      },
    },
    requiredPermissions: () => ["root"],
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "metadata",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: ({ change }) => change.kind !== "archive",
    metricLabel: () => "ClusterInfo",
  },
  leaseTimes: {
    kindNumberInLog: 10,
    codec: {
      encode: ({ savedTtls }) => savedTtls.map(encodeSavedLeaseTtl),
      decode: (entry) => ({
        kind: "leaseTimes",
        savedTtls: entry.repeatedMessageField(SAVED_TTL_FIELD).map(decodeSavedTtl),
      }),
    },
    requiredPermissions: () => ["root"],
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "metadata",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysFalse,
    metricLabel: () => "leaseTimes",
  },
  standby: {
    kindNumberInLog: 11,
    codec: {
      encode: ({ step }) => [[STANDBY_UPDATE_FIELD, encodeStandbyUpdate(step)]],
      decode: (entry) => {
        const message = entry.repeatedMessageField(STANDBY_UPDATE_FIELD).at(-1);
        if (message === undefined) throw invalidArgumentError("an entry has no step of a standby");
        return { kind: "standby", step: decodeStandbyUpdate(new MessageCursor(message.encoded)) };
      },
    },
    requiredPermissions: () => ["root"],
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    mayAddData: ({ step }) => addsData(step),
    possiblePuts: alwaysEmpty,
    changesUserData: ({ step }) => addsData(step) || step.users !== "" || step.revision > 0,
    metricLabel: () => "Standby",
  },
  jump: {
    kindNumberInLog: 12,
    codec: {
      encode: ({ revision }) => [[REVISION_FIELD, revision]],
      decode: (entry) => ({ kind: "jump", revision: entry.integerField(REVISION_FIELD) }),
    },
    requiredPermissions: () => ["root"],
    authDependsOnLeaseKeys: alwaysFalse,
    // No alarm may refuse a jump, because the writes that follow the alarm would get the revisions of lost ones.
    modifiedPartOfState: "metadata",
    mayAddData: alwaysFalse,
    possiblePuts: alwaysEmpty,
    changesUserData: alwaysTrue,
    metricLabel: () => "Jump",
  },
  baseWrites: {
    kindNumberInLog: 15,
    codec: {
      encode: ({ writes, fingerprint }) => [
        [BATCH_FIELD, encodeWriteList(writes)],
        [WRITES_FINGERPRINT_FIELD, fingerprint],
      ],
      decode: (entry, { request }) => {
        const fingerprint = entry.byteStringField(WRITES_FINGERPRINT_FIELD);
        if (request !== null && !isRequestFingerprint(fingerprint))
          throw invalidArgumentError("an entry has no fingerprint");
        return { kind: "baseWrites", writes: decodeBatchOfPuts(entry), fingerprint };
      },
    },
    requiredPermissions: ({ writes }) => writes.map(permissionNeededForPut),
    authDependsOnLeaseKeys: alwaysFalse,
    modifiedPartOfState: "store",
    // These writes come from the log of an earlier release, which has already acknowledged them to clients. They must
    // be applied even if space is short.
    mayAddData: alwaysFalse,
    possiblePuts: ({ writes }) => writes,
    changesUserData: alwaysTrue,
    metricLabel: () => "Txn",
  },
};

export function declarationOf({ kind }: CommandContent): Omit<CommandDeclaration<CommandContent>, "codec"> {
  return COMMAND_DECLARATIONS[kind];
}

export function commandCodecOf(kind: Exclude<Command["kind"], "put" | "operation">): Codec<CommandContent> {
  return COMMAND_DECLARATIONS[kind].codec;
}

export function mayAddData(command: CommandContent): boolean {
  return declarationOf(command).mayAddData(command);
}

export function changesUserData(command: CommandContent): boolean {
  return declarationOf(command).changesUserData(command);
}

export function possiblePuts(command: CommandContent): readonly PossiblePut[] {
  return declarationOf(command).possiblePuts(command);
}

function permissionNeededForPut({ key }: KeyValueToPut): RequiredPermission {
  return { access: "write", range: singleKeyRange(key) };
}

function decodeBatchOfPuts(entry: ProtoFields): readonly KeyValueToPut[] {
  return decodeWriteList(entry.messageField(BATCH_FIELD).encoded);
}

function encodeSavedLeaseTtl({ id, grantIndex, remainingSeconds }: SavedTtl): Field {
  return [
    SAVED_TTL_FIELD,
    encodeMessage([
      [1, id],
      [2, grantIndex],
      [3, remainingSeconds ?? 0],
    ]),
  ];
}

function decodeSavedTtl(saved: ProtoFields): SavedTtl {
  const seconds = saved.integerField(3);
  return {
    id: saved.bigIntegerField(1),
    grantIndex: saved.integerField(2),
    remainingSeconds: seconds > 0 ? seconds : null,
  };
}
