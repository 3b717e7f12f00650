/**
 * Encodes a command as fields of the message LogEntry in raft.proto. Everything between the call of a client and the state
 * machine handles a command as these bytes: the consensus core, the log on disk and the messages between servers.
 */
import { unreachable } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../base/message-cursor.ts";
import { encodeMessage, type Field } from "../../base/message-writer.ts";
import { invalid } from "../../base/received.ts";
import { decodeAuthChange, encodeAuthChange, type AuthChange } from "./auth/auth-change.ts";
import { parseInfoChange, type InfoChange } from "./cluster-info.ts";
import type { Command, PutCommand, RoutedCall, Write } from "./command.ts";
import { NO_LEASE } from "./key-version.ts";
import type { LeaseCheckpoint } from "./leases.ts";
import { isFingerprint } from "./retry-window.ts";
import { decodeOperation, encodeOperation } from "./transaction-codec.ts";
import type { Operation } from "./transaction.ts";
import { decodeWriteList, encodeWriteList } from "./write-codec.ts";
import { parseRequestId, parseRoutedCall } from "./write-ids.ts";

/** The numbers of the fields. */
const KEY = 2;
const VALUE = 3;
const CLIENT_ID = 4;
const REQUEST_ID = 5;
const KIND = 16;
const ROUTER_ID = 17;
const ROUTER_CALL = 18;
const ROUTER_PENDING = 20;
const BATCH = 21;
const OPERATION = 23;
const LEASE = 24;
const TTL_SECONDS = 25;
const REVISION = 26;
const AUTH_CHANGE = 27;
const INFO_CHANGE = 28;
const MAX_RESULT_KEYS = 32;
const LEASE_CHECKPOINT = 33;
const FINGERPRINT = 40;

/** The values of the field `kind`. */
const PUT = 0;
const PUT_MANY = 3;
const OPERATION_KIND = 4;
const GRANT_LEASE = 5;
const REVOKE_LEASE = 6;
const COMPACT = 7;
const AUTH = 8;
const CLUSTER_INFO = 9;
const LEASE_TIMES = 10;
const BASE_WRITES = 15;

/** `routed` takes the place of the ids that the command has. */
export function encodeCommand(command: Command, routed: RoutedCall | null = command.routed): Buffer {
  const fields = contentFields(command);
  const { request } = command;
  if (request !== null) fields.push([CLIENT_ID, request.clientId], [REQUEST_ID, request.requestId]);
  if (routed !== null) {
    const { routerId, routerCall, pending } = routed;
    fields.push([ROUTER_ID, routerId], [ROUTER_CALL, routerCall], [ROUTER_PENDING, pending]);
  }
  return encodeMessage(fields);
}

function contentFields(command: Command): Field[] {
  switch (command.kind) {
    case "put":
      return [
        [KEY, command.key],
        [VALUE, command.value],
      ];
    case "putMany":
      return [
        [KIND, PUT_MANY],
        [BATCH, encodeWriteList(command.writes)],
      ];
    case "baseWrites":
      return [
        [KIND, BASE_WRITES],
        [BATCH, encodeWriteList(command.writes)],
        [FINGERPRINT, command.fingerprint],
      ];
    case "operation":
      return [
        [KIND, OPERATION_KIND],
        [OPERATION, encodeOperation(command.operation)],
        [MAX_RESULT_KEYS, command.maxResultKeys ?? 0],
      ];
    case "grantLease":
      return [
        [KIND, GRANT_LEASE],
        [LEASE, command.lease],
        [TTL_SECONDS, command.ttlSeconds],
      ];
    case "revokeLease":
      return [
        [KIND, REVOKE_LEASE],
        [LEASE, command.lease],
      ];
    case "leaseTimes":
      return [[KIND, LEASE_TIMES], ...command.checkpoints.map(checkpointField)];
    case "compact":
      return [
        [KIND, COMPACT],
        [REVISION, command.revision],
      ];
    case "auth":
      return [
        [KIND, AUTH],
        [AUTH_CHANGE, encodeAuthChange(command.change)],
      ];
    case "clusterInfo":
      return [
        [KIND, CLUSTER_INFO],
        [INFO_CHANGE, JSON.stringify(command.change)],
      ];
    default:
      return unreachable(command);
  }
}

function checkpointField({ id, grantIndex, remainingSeconds }: LeaseCheckpoint): Field {
  return [
    LEASE_CHECKPOINT,
    encodeMessage([
      [1, id],
      [2, grantIndex],
      [3, remainingSeconds ?? 0],
    ]),
  ];
}

function decodeCheckpoint(cursor: MessageCursor): LeaseCheckpoint {
  let [id, grantIndex, seconds] = [NO_LEASE, 0, 0];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(1)) id = cursor.bigInteger();
    else if (tag === integerTag(2)) grantIndex = cursor.integer();
    else if (tag === integerTag(3)) seconds = cursor.integer();
    else cursor.skip(tag & 7);
  }
  return { id, grantIndex, remainingSeconds: seconds > 0 ? seconds : null };
}

/**
 * Ignores fields that it does not know. Throws RaftKvError "invalidArgument" if the bytes are not a command. Does not check
 * sizes: the leader has done so, and its limits may be higher than those of this server.
 */
export function decodeCommand(bytes: Buffer): Command {
  return read(bytes, (cursor) => cursor.byteString());
}

/** A string for a longer value would cost more than a view does. */
const MIN_VIEWED_BYTES = 1024;

/** As `decodeCommand`, for the state machine. A large value of a put stays in `bytes` unless somebody asks for the string. */
export function decodeForApplying(bytes: Buffer): Command {
  if (bytes.length < MIN_VIEWED_BYTES) return decodeCommand(bytes);
  let valueBytes: Buffer | null = null;
  const command = read(bytes, (cursor, field) => {
    if (field === KEY) return cursor.byteString();
    valueBytes = cursor.view();
    return "";
  });
  return command.kind === "put" && valueBytes !== null ? new ViewedPut(command, valueBytes) : command;
}

class ViewedPut implements PutCommand {
  readonly kind = "put";
  readonly key: ByteString;
  readonly request: PutCommand["request"];
  readonly routed: PutCommand["routed"];
  readonly valueBytes: Buffer;

  constructor({ key, request, routed }: PutCommand, valueBytes: Buffer) {
    this.key = key;
    this.request = request;
    this.routed = routed;
    this.valueBytes = valueBytes;
  }

  get value(): ByteString {
    return this.valueBytes.toString("latin1");
  }
}

/** Returns the kind. Throws as `decodeCommand` does, but creates no strings for the key and the value of a put. */
export function checkCommand(bytes: Buffer): Command["kind"] {
  return read(bytes, (cursor) => {
    cursor.advance(cursor.integer());
    return "";
  }).kind;
}

function read(bytes: Buffer, readString: (cursor: MessageCursor, field: number) => ByteString): Command {
  let [key, value, kind] = ["", "", PUT];
  let [clientId, requestId, routerId, routerCall, routerPending] = [0, 0, 0, 0, 0];
  let writes: readonly Write[] = [];
  let fingerprint = "";
  let operation: Operation | null = null;
  let change: AuthChange | null = null;
  let infoChange: InfoChange | null = null;
  let [lease, ttlSeconds, revision] = [NO_LEASE, 0, 0];
  let maxResultKeys = 0;
  let checkpoints: LeaseCheckpoint[] | null = null;
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY)) key = readString(cursor, KEY);
    else if (tag === bytesTag(VALUE)) value = readString(cursor, VALUE);
    else if (tag === integerTag(CLIENT_ID)) clientId = cursor.integer();
    else if (tag === integerTag(REQUEST_ID)) requestId = cursor.integer();
    else if (tag === integerTag(KIND)) kind = cursor.integer();
    else if (tag === integerTag(ROUTER_ID)) routerId = cursor.integer();
    else if (tag === integerTag(ROUTER_CALL)) routerCall = cursor.integer();
    else if (tag === integerTag(ROUTER_PENDING)) routerPending = cursor.integer();
    else if (tag === bytesTag(BATCH)) writes = decodeWriteList(cursor.view());
    else if (tag === bytesTag(OPERATION)) operation = decodeOperation(cursor.message(), Infinity);
    else if (tag === integerTag(MAX_RESULT_KEYS)) maxResultKeys = cursor.integer();
    else if (tag === integerTag(LEASE)) lease = cursor.bigInteger();
    else if (tag === integerTag(TTL_SECONDS)) ttlSeconds = cursor.integer();
    else if (tag === integerTag(REVISION)) revision = cursor.integer();
    else if (tag === bytesTag(AUTH_CHANGE)) change = decodeAuthChange(cursor.message());
    else if (tag === bytesTag(INFO_CHANGE)) infoChange = parseInfoChange(cursor.byteString());
    else if (tag === bytesTag(LEASE_CHECKPOINT))
      (checkpoints ??= []).push(decodeCheckpoint(cursor.message()));
    else if (tag === bytesTag(FINGERPRINT)) fingerprint = cursor.byteString();
    else cursor.skip(tag & 7);
  }
  const request = parseRequestId({ clientId, requestId });
  const routed = parseRoutedCall({ routerId, routerCall, routerPending });
  const ids = { request, routed };
  switch (kind) {
    case PUT:
      return { kind: "put", key, value, request, routed };
    case PUT_MANY:
      if (writes.length === 0) throw invalid("the batch of an entry is empty");
      return { kind: "putMany", writes, ...ids };
    case BASE_WRITES:
      if (request !== null && !isFingerprint(fingerprint)) throw invalid("an entry has no fingerprint");
      return { kind: "baseWrites", writes, fingerprint, ...ids };
    case OPERATION_KIND:
      if (operation === null || operation.kind === "range") throw invalid("an entry has no operation");
      if (maxResultKeys > 0) return { kind: "operation", operation, maxResultKeys, ...ids };
      return { kind: "operation", operation, ...ids };
    case GRANT_LEASE:
      return { kind: "grantLease", lease, ttlSeconds, ...ids };
    case REVOKE_LEASE:
      return { kind: "revokeLease", lease, ...ids };
    case LEASE_TIMES:
      return { kind: "leaseTimes", checkpoints: checkpoints ?? [], ...ids };
    case COMPACT:
      return { kind: "compact", revision, ...ids };
    case AUTH:
      if (change === null) throw invalid("an entry has no change of users or roles");
      return { kind: "auth", change, ...ids };
    case CLUSTER_INFO:
      if (infoChange === null) throw invalid("an entry has no change of a member or an alarm");
      return { kind: "clusterInfo", change: infoChange, ...ids };
    default:
      throw invalid(`entry kind ${kind} is not known to this version`);
  }
}
