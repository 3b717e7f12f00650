/**
 * Encodes a command as fields of the message LogEntry in raft.proto. Everything between the call of a client and the state
 * machine handles a command as these bytes: the consensus core, the log on disk and the messages between servers.
 */
import { unreachable } from "../../../base/assert.ts";
import { byteStringOf, type ByteRange, type ByteString } from "../../../base/byte-string.ts";
import { ChainWriter } from "../../../base/protobuf/chain-writer.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import { invalid } from "../../../base/received.ts";
import { decodeAuthChange, encodeAuthChange, type AuthChange } from "../auth/auth-change.ts";
import { parseInfoChange, type InfoChange } from "../cluster-info.ts";
import type { Command, PutCommand, RoutedCall, Write } from "./command.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import type { SavedTtl } from "../leases.ts";
import { isFingerprint } from "../retries/retry-window.ts";
import { decodeOperation, writeOperation } from "../txn/transaction-codec.ts";
import { isTransaction, type Operation } from "../txn/transaction.ts";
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
const SAVED_TTL = 33;
const FINGERPRINT = 40;
const TIME = 41;
const AUTHOR = 42;

/** The time is a double, and the first field. So a leader can fill it in without copying the command. */
const TIME_TAG = 8 * TIME + 1;
const TIME_TAG_BYTES = [(TIME_TAG & 0x7f) | 0x80, TIME_TAG >> 7] as const;
const TIME_BYTES = 10;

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

/** A larger command is decoded again: no limit counts what is kept, and an operation can take 30 times its encoded size. */
const MAX_KEPT_BYTES = 16 * 1024;
const MAX_KEPT_PARTS = 4;

const writer = new ChainWriter();

/** `routed` and `author` take the place of those that the command has. */
export function encodeCommand(
  command: Command,
  routed: RoutedCall | null = command.routed,
  author: ByteString | undefined = command.author,
): Buffer {
  writer.clear();
  if (author !== undefined) writer.field(AUTHOR, author);
  if (routed !== null) {
    writer.field(ROUTER_PENDING, routed.pending);
    writer.field(ROUTER_CALL, routed.routerCall);
    writer.field(ROUTER_ID, routed.routerId);
  }
  if (command.request !== null) {
    writer.field(REQUEST_ID, command.request.requestId);
    writer.field(CLIENT_ID, command.request.clientId);
  }
  if (command.kind === "put") {
    if (command.valueBytes === undefined) writer.field(VALUE, command.value);
    else writer.rangeField(VALUE, command.valueBytes);
    writer.field(KEY, command.key);
  } else if (command.kind === "operation") {
    writer.field(MAX_RESULT_KEYS, command.maxResultKeys ?? 0);
    const before = writer.byteLength;
    writeOperation(writer, command.operation);
    writer.beginField(OPERATION, before);
    writer.field(KIND, OPERATION_KIND);
  } else {
    writer.bytes(encodeMessage(rareFields(command)));
  }
  if (author === undefined && command.timeMs === undefined) return writer.toBuffer(0);
  return writeTime(writer.toBuffer(TIME_BYTES), command.timeMs ?? 0);
}

/** Returns an encoded command with a time. Changes `bytes` only if its time is empty: otherwise it may be an entry already. */
export function withTime(bytes: Buffer, timeMs: number): Buffer {
  const hasField = beginsWithTime(bytes);
  if (hasField && bytes.readDoubleLE(2) === 0) return writeTime(bytes, timeMs);
  const rest = hasField ? bytes.subarray(TIME_BYTES) : bytes;
  const copy = Buffer.allocUnsafe(TIME_BYTES + rest.length);
  copy.set(rest, TIME_BYTES);
  return writeTime(copy, timeMs);
}

/** Returns the time of an encoded command; 0 if it has none. */
export function timeOfCommand(bytes: Buffer): number {
  return beginsWithTime(bytes) ? bytes.readDoubleLE(2) : 0;
}

function beginsWithTime(bytes: Buffer): boolean {
  return bytes.length >= TIME_BYTES && bytes[0] === TIME_TAG_BYTES[0] && bytes[1] === TIME_TAG_BYTES[1];
}

function writeTime(bytes: Buffer, timeMs: number): Buffer {
  bytes[0] = TIME_TAG_BYTES[0];
  bytes[1] = TIME_TAG_BYTES[1];
  bytes.writeDoubleLE(timeMs, 2);
  return bytes;
}

function readTime(cursor: MessageCursor): number {
  cursor.advance(8);
  const timeMs = cursor.bytes.readDoubleLE(cursor.at - 8);
  if (!Number.isSafeInteger(timeMs) || timeMs < 0) throw invalid("the time of an entry is invalid");
  return timeMs;
}

let lastAuthor: ByteString = "";

/** Most commands have the author of the one before, and comparing is quicker than creating a string. */
function readAuthor(cursor: MessageCursor): ByteString {
  const length = cursor.integer();
  const { bytes, at } = cursor;
  cursor.advance(length);
  let same = 0;
  if (length === lastAuthor.length)
    while (same < length && bytes[at + same] === lastAuthor.charCodeAt(same)) same++;
  if (same < length || length === 0) lastAuthor = bytes.toString("latin1", at, at + length);
  return lastAuthor;
}

function rareFields(command: Exclude<Command, { readonly kind: "put" | "operation" }>): Field[] {
  switch (command.kind) {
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
      return [[KIND, LEASE_TIMES], ...command.savedTtls.map(savedTtlField)];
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

function savedTtlField({ id, grantIndex, remainingSeconds }: SavedTtl): Field {
  return [
    SAVED_TTL,
    encodeMessage([
      [1, id],
      [2, grantIndex],
      [3, remainingSeconds ?? 0],
    ]),
  ];
}

function decodeSavedTtl(cursor: MessageCursor): SavedTtl {
  let id = NO_LEASE;
  let grantIndex = 0;
  let seconds = 0;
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
  return read(bytes, "strings");
}

/** As `decodeCommand`, for the state machine. The value of a put stays in `bytes` unless somebody asks for the string. */
export function decodeForApplying(bytes: Buffer): Command {
  const command = checked.get(bytes);
  if (command === undefined) return read(bytes, "view");
  checked.delete(bytes);
  // The leader has filled in the time since it checked the command.
  if (command.timeMs === 0) command.timeMs = bytes.readDoubleLE(2);
  return command;
}

/** Operations that were checked and are not applied yet. Checking one is decoding it. */
const checked = new WeakMap<Buffer, Command & { timeMs?: number | undefined }>();

/** A put whose value stays in the message that has brought it. */
export class ViewedPut implements PutCommand {
  readonly kind = "put";
  readonly key: ByteString;
  readonly request: PutCommand["request"];
  readonly routed: PutCommand["routed"];
  readonly valueBytes: ByteRange;
  readonly timeMs: number | undefined;
  readonly author: ByteString | undefined;

  constructor(
    key: ByteString,
    value: ByteRange,
    request: PutCommand["request"],
    routed: PutCommand["routed"],
    timeMs?: number,
    author?: ByteString,
  ) {
    this.timeMs = timeMs;
    this.author = author;
    this.key = key;
    this.request = request;
    this.routed = routed;
    this.valueBytes = value;
  }

  get value(): ByteString {
    return byteStringOf(this.valueBytes);
  }
}

/** Returns the kind. Throws as `decodeCommand` does, but creates no strings for the key and the value of a put. */
export function checkCommand(bytes: Buffer): Command["kind"] {
  const command = read(bytes, "nothing");
  if (command.kind === "operation" && bytes.length <= MAX_KEPT_BYTES && isSimple(command.operation))
    checked.set(bytes, command);
  return command.kind;
}

/** Returns the lease that a valid command revokes; null for any other command. Skips the rest without decoding it. */
export function revokedLeaseOf(bytes: Buffer): LeaseId | null {
  const cursor = new MessageCursor(bytes);
  if (!cursor.find(integerTag(KIND)) || cursor.integer() !== REVOKE_LEASE) return null;
  const command = decodeCommand(bytes);
  return command.kind === "revokeLease" ? command.lease : null;
}

/** Returns whether a valid command has a change of the cluster info, without decoding any field. */
export function mayChangeClusterInfo(bytes: Buffer): boolean {
  return new MessageCursor(bytes).find(bytesTag(INFO_CHANGE));
}

function isSimple(operation: Operation): boolean {
  if (operation.kind !== "transaction") return true;
  const { compare, success, failure } = operation;
  const isFlat = !success.some(isTransaction) && !failure.some(isTransaction);
  return isFlat && compare.length + success.length + failure.length <= MAX_KEPT_PARTS;
}

/** `wanted`: of the key and the value of a put. Every member reads every write twice, so the rare fields cost nothing here. */
function read(bytes: Buffer, wanted: "strings" | "view" | "nothing"): Command {
  let key = "";
  let valueStart = 0;
  let valueLength = 0;
  let kind = PUT;
  let clientId = 0;
  let requestId = 0;
  let routerId = 0;
  let routerCall = 0;
  let routerPending = 0;
  let operation: Operation | null = null;
  let maxResultKeys = 0;
  let timeMs: number | undefined;
  let author: ByteString | undefined;
  let rare: RareFields | null = null;
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY) && wanted !== "nothing") key = cursor.byteString();
    else if (tag === bytesTag(KEY)) cursor.advance(cursor.integer());
    else if (tag === bytesTag(VALUE)) {
      valueLength = cursor.integer();
      valueStart = cursor.at;
      cursor.advance(valueLength);
    } else if (tag === integerTag(ROUTER_ID)) routerId = cursor.wideInteger();
    else if (tag === integerTag(ROUTER_CALL)) routerCall = cursor.integer();
    else if (tag === integerTag(ROUTER_PENDING)) routerPending = cursor.integer();
    else if (tag === TIME_TAG && cursor.at === 2) timeMs = readTime(cursor);
    else if (tag === bytesTag(AUTHOR)) author = readAuthor(cursor);
    else if (tag === integerTag(KIND)) kind = cursor.integer();
    else if (tag === bytesTag(OPERATION)) operation = decodeOperation(cursor.message(), Infinity);
    else if (tag === integerTag(MAX_RESULT_KEYS)) maxResultKeys = cursor.integer();
    else if (tag === integerTag(CLIENT_ID)) clientId = cursor.wideInteger();
    else if (tag === integerTag(REQUEST_ID)) requestId = cursor.wideInteger();
    else (rare ??= new RareFields()).read(cursor, tag);
  }
  const request = parseRequestId({ clientId, requestId });
  const routed = parseRoutedCall({ routerId, routerCall, routerPending });
  if (kind === PUT) {
    if (wanted === "view")
      return new ViewedPut(
        key,
        { bytes, start: valueStart, length: valueLength },
        request,
        routed,
        timeMs,
        author,
      );
    const value = wanted === "nothing" ? "" : bytes.toString("latin1", valueStart, valueStart + valueLength);
    return { kind: "put", key, value, request, routed, timeMs, author };
  }
  if (kind !== OPERATION_KIND)
    return (rare ?? new RareFields()).command(kind, { request, routed, timeMs, author });
  if (operation === null || operation.kind === "range") throw invalid("an entry has no operation");
  if (maxResultKeys > 0)
    return { kind: "operation", operation, maxResultKeys, request, routed, timeMs, author };
  return { kind: "operation", operation, request, routed, timeMs, author };
}

/** The fields of the commands that are neither a put nor an operation. */
class RareFields {
  #writes: readonly Write[] = [];
  #fingerprint = "";
  #change: AuthChange | null = null;
  #infoChange: InfoChange | null = null;
  #lease = NO_LEASE;
  #ttlSeconds = 0;
  #revision = 0;
  readonly #savedTtls: SavedTtl[] = [];

  read(cursor: MessageCursor, tag: number): void {
    if (tag === bytesTag(BATCH)) this.#writes = decodeWriteList(cursor.view());
    else if (tag === integerTag(LEASE)) this.#lease = cursor.bigInteger();
    else if (tag === integerTag(TTL_SECONDS)) this.#ttlSeconds = cursor.integer();
    else if (tag === integerTag(REVISION)) this.#revision = cursor.integer();
    else if (tag === bytesTag(AUTH_CHANGE)) this.#change = decodeAuthChange(cursor.message());
    else if (tag === bytesTag(INFO_CHANGE)) this.#infoChange = parseInfoChange(cursor.byteString());
    else if (tag === bytesTag(SAVED_TTL)) this.#savedTtls.push(decodeSavedTtl(cursor.message()));
    else if (tag === bytesTag(FINGERPRINT)) this.#fingerprint = cursor.byteString();
    else cursor.skip(tag & 7);
  }

  command(kind: number, ids: Pick<Command, "request" | "routed" | "timeMs" | "author">): Command {
    const writes = this.#writes;
    switch (kind) {
      case PUT_MANY:
        if (writes.length === 0) throw invalid("the batch of an entry is empty");
        return { kind: "putMany", writes, ...ids };
      case BASE_WRITES:
        if (ids.request !== null && !isFingerprint(this.#fingerprint))
          throw invalid("an entry has no fingerprint");
        return { kind: "baseWrites", writes, fingerprint: this.#fingerprint, ...ids };
      case GRANT_LEASE:
        return { kind: "grantLease", lease: this.#lease, ttlSeconds: this.#ttlSeconds, ...ids };
      case REVOKE_LEASE:
        return { kind: "revokeLease", lease: this.#lease, ...ids };
      case LEASE_TIMES:
        return { kind: "leaseTimes", savedTtls: this.#savedTtls, ...ids };
      case COMPACT:
        return { kind: "compact", revision: this.#revision, ...ids };
      case AUTH:
        if (this.#change === null) throw invalid("an entry has no change of users or roles");
        return { kind: "auth", change: this.#change, ...ids };
      case CLUSTER_INFO:
        if (this.#infoChange === null) throw invalid("an entry has no change of a member or an alarm");
        return { kind: "clusterInfo", change: this.#infoChange, ...ids };
      default:
        throw invalid(`entry kind ${kind} is not known to this version`);
    }
  }
}
