/**
 * Encodes and decodes commands as fields of the message LogEntry in raft.proto. A command stays encoded in the
 * consensus core, in the log on disk and in messages between servers, until the state machine applies it.
 */
import { assert } from "../../../base/assert.ts";
import { byteStringOf, type ByteRange, type ByteString } from "../../../base/byte-string.ts";
import { ZeroCopyMessageWriter } from "../../../base/protobuf/chain-writer.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import type { Command, PutCommand, RetryIds, DeduplicationIds, CommandStamp } from "./command.ts";
import type { LeaseId } from "../key-version.ts";
import { decodeOperation, writeAsRequestOp } from "../txn/transaction-codec.ts";
import type { KvOperation } from "../txn/transaction.ts";
import { validateRequestId, validateRetryIds } from "./write-ids.ts";
import {
  commandCodecOf,
  CLUSTER_INFO_CHANGE_FIELD,
  COMMAND_DECLARATIONS,
  declarationOf,
} from "./declarations.ts";

/** Protobuf field numbers. */
const KEY_FIELD = 2;
const VALUE_FIELD = 3;
const CLIENT_ID_FIELD = 4;
const REQUEST_ID_FIELD = 5;
const KIND_FIELD = 16;
const ROUTER_ID_FIELD = 17;
const CALL_NUMBER_FIELD = 18;
const OLDEST_PENDING_CALL_FIELD = 20;
const OPERATION_FIELD = 23;
const MAX_RESULT_KEYS_FIELD = 32;
const TIMESTAMP_FIELD = 41;
const AUTHOR_FIELD = 42;

/**
 * The protobuf tags of a command's fields. They are precomputed, because `readCommand` tests most of these constants
 * for every field that it reads.
 */
const KEY_TAG = bytesTag(KEY_FIELD);
const VALUE_TAG = bytesTag(VALUE_FIELD);
const ROUTER_ID_TAG = integerTag(ROUTER_ID_FIELD);
const CALL_NUMBER_TAG = integerTag(CALL_NUMBER_FIELD);
const OLDEST_PENDING_CALL_TAG = integerTag(OLDEST_PENDING_CALL_FIELD);
const AUTHOR_TAG = bytesTag(AUTHOR_FIELD);
const KIND_TAG = integerTag(KIND_FIELD);
const OPERATION_TAG = bytesTag(OPERATION_FIELD);
const MAX_RESULT_KEYS_TAG = integerTag(MAX_RESULT_KEYS_FIELD);
const CLIENT_ID_TAG = integerTag(CLIENT_ID_FIELD);
const REQUEST_ID_TAG = integerTag(REQUEST_ID_FIELD);

/**
 * The timestamp is encoded as a fixed-size double in the first field, so that the leader can fill it in without copying
 * the command.
 */
const TIMESTAMP_TAG = 8 * TIMESTAMP_FIELD + 1;
const ENCODED_TIMESTAMP_TAG = [(TIMESTAMP_TAG & 0x7f) | 0x80, TIMESTAMP_TAG >> 7] as const;
const TIMESTAMP_FIELD_BYTES = 10;

/** The values of the `kind` field in an encoded command. */
const PUT_KIND_NUMBER = COMMAND_DECLARATIONS.put.kindNumberInLog;
const OPERATION_KIND_NUMBER = COMMAND_DECLARATIONS.operation.kindNumberInLog;
const CODEC_BY_KIND_NUMBER = new Map(
  Object.values(COMMAND_DECLARATIONS).map(({ kindNumberInLog, codec }) => [kindNumberInLog, codec]),
);
assert(
  CODEC_BY_KIND_NUMBER.size === Object.keys(COMMAND_DECLARATIONS).length,
  "each kind of command has its own number",
);

const writer = new ZeroCopyMessageWriter();

/** Encodes a command. `routed` and `author` override the command's own fields. */
export function encodeCommand(
  command: Command,
  routed: RetryIds | null = command.routed,
  author: ByteString | undefined = command.author,
): Buffer {
  writer.clear();
  if (author !== undefined) writer.writeField(AUTHOR_FIELD, author);
  if (routed !== null) {
    writer.writeField(OLDEST_PENDING_CALL_FIELD, routed.pending);
    writer.writeField(CALL_NUMBER_FIELD, routed.routerCall);
    writer.writeField(ROUTER_ID_FIELD, routed.routerId);
  }
  if (command.request !== null) {
    writer.writeField(REQUEST_ID_FIELD, command.request.requestId);
    writer.writeField(CLIENT_ID_FIELD, command.request.clientId);
  }
  if (command.kind === "put") {
    if (command.valueBytes === undefined) writer.writeField(VALUE_FIELD, command.value);
    else writer.writeByteRangeField(VALUE_FIELD, command.valueBytes);
    writer.writeField(KEY_FIELD, command.key);
  } else if (command.kind === "operation") {
    writer.writeField(MAX_RESULT_KEYS_FIELD, command.maxResultKeys ?? 0);
    const before = writer.byteLength;
    writeAsRequestOp(writer, command.operation);
    writer.prependFieldHeader(OPERATION_FIELD, before);
    writer.writeField(KIND_FIELD, OPERATION_KIND_NUMBER);
  } else {
    writer.writeBytes(encodeMessage(commandCodecOf(command.kind).encode(command)));
    writer.writeField(KIND_FIELD, declarationOf(command).kindNumberInLog);
  }
  if (author === undefined && command.timeMs === undefined) return writer.toBuffer(0);
  return writeTimestampField(writer.toBuffer(TIMESTAMP_FIELD_BYTES), command.timeMs ?? 0);
}

/**
 * Returns the encoded command with its timestamp set to `timeMs`. If the current timestamp is 0, `bytes` is modified in
 * place. Otherwise it is copied, because the buffer may already be part of the log.
 */
export function withCommandTimestamp(bytes: Buffer, timeMs: number): Buffer {
  const hasField = beginsWithTimestamp(bytes);
  if (hasField && bytes.readDoubleLE(2) === 0) return writeTimestampField(bytes, timeMs);
  const rest = hasField ? bytes.subarray(TIMESTAMP_FIELD_BYTES) : bytes;
  const copy = Buffer.allocUnsafe(TIMESTAMP_FIELD_BYTES + rest.length);
  copy.set(rest, TIMESTAMP_FIELD_BYTES);
  return writeTimestampField(copy, timeMs);
}

/** Returns the time of an encoded command; 0 if it has none. */
export function commandTimestampMs(bytes: Buffer): number {
  return beginsWithTimestamp(bytes) ? bytes.readDoubleLE(2) : 0;
}

function beginsWithTimestamp(bytes: Buffer): boolean {
  return (
    bytes.length >= TIMESTAMP_FIELD_BYTES &&
    bytes[0] === ENCODED_TIMESTAMP_TAG[0] &&
    bytes[1] === ENCODED_TIMESTAMP_TAG[1]
  );
}

function writeTimestampField(bytes: Buffer, timeMs: number): Buffer {
  bytes[0] = ENCODED_TIMESTAMP_TAG[0];
  bytes[1] = ENCODED_TIMESTAMP_TAG[1];
  bytes.writeDoubleLE(timeMs, 2);
  return bytes;
}

function readTimestampField(cursor: MessageCursor): number {
  cursor.advance(8);
  const timeMs = cursor.bytes.readDoubleLE(cursor.offset - 8);
  if (!Number.isSafeInteger(timeMs) || timeMs < 0)
    throw invalidArgumentError("the time of an entry is invalid");
  return timeMs;
}

let lastDecodedAuthor: ByteString = "";

/** Reads the author. Reuses the previous string if it is equal, which is common and cheaper than allocating. */
function readAuthor(cursor: MessageCursor): ByteString {
  const length = cursor.readInteger();
  const { bytes, offset } = cursor;
  cursor.advance(length);
  let same = 0;
  if (length === lastDecodedAuthor.length)
    while (same < length && bytes[offset + same] === lastDecodedAuthor.charCodeAt(same)) same++;
  if (same < length || length === 0) lastDecodedAuthor = bytes.toString("latin1", offset, offset + length);
  return lastDecodedAuthor;
}

/**
 * Decodes a command, ignoring unknown fields. Throws RaftKvError "invalidArgument" if the bytes are not a command. Does not check
 * sizes: the leader has done so, and its limits may be higher than those of this server.
 */
export function decodeCommand(bytes: Buffer): Command {
  return readCommand(bytes, "strings");
}

/** Decodes a command for the state machine. The value of a put is not copied out of `bytes` until `value` is read. */
export function decodeForApplying(bytes: Buffer): Command {
  return readCommand(bytes, "view");
}

/** A put whose value is a zero-copy view of the received message. */
export class ZeroCopyPut implements PutCommand {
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

/** Validates a command and returns its kind. Throws like `decodeCommand`, but skips decoding a put's key and value. */
export function validateEncodedCommand(bytes: Buffer): Command["kind"] {
  return readCommand(bytes, "nothing").kind;
}

/**
 * Returns the lease that an already validated command revokes. For other kinds of command, returns null without
 * decoding them.
 */
export function revokedLeaseOf(bytes: Buffer): LeaseId | null {
  const cursor = new MessageCursor(bytes);
  if (
    !cursor.seekToTag(integerTag(KIND_FIELD)) ||
    cursor.readInteger() !== COMMAND_DECLARATIONS.revokeLease.kindNumberInLog
  )
    return null;
  const command = decodeCommand(bytes);
  return command.kind === "revokeLease" ? command.lease : null;
}

/** Returns whether an already validated command contains a ClusterInfoChange. Looks only at the tags of its fields. */
export function mayChangeClusterInfo(bytes: Buffer): boolean {
  return new MessageCursor(bytes).seekToTag(bytesTag(CLUSTER_INFO_CHANGE_FIELD));
}

/**
 * Decodes a command. `wanted` selects how a put's key and value are returned. The kinds "put" and "operation" are
 * decoded in a single pass, because they are the hot path: every member decodes them to validate them, and again to
 * apply them.
 */
function readCommand(bytes: Buffer, wanted: "strings" | "view" | "nothing"): Command {
  let key = "";
  let valueStart = 0;
  let valueLength = 0;
  let kind = PUT_KIND_NUMBER;
  let clientId = 0;
  let requestId = 0;
  let routerId = 0;
  let routerCall = 0;
  let routerPending = 0;
  let operation: KvOperation | null = null;
  let maxResultKeys = 0;
  let timeMs: number | undefined;
  let author: ByteString | undefined;
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === KEY_TAG && wanted !== "nothing") key = cursor.readByteString();
    else if (tag === KEY_TAG) cursor.advance(cursor.readInteger());
    else if (tag === VALUE_TAG) {
      valueLength = cursor.readInteger();
      valueStart = cursor.offset;
      cursor.advance(valueLength);
    } else if (tag === ROUTER_ID_TAG) routerId = cursor.readVarint64();
    else if (tag === CALL_NUMBER_TAG) routerCall = cursor.readInteger();
    else if (tag === OLDEST_PENDING_CALL_TAG) routerPending = cursor.readInteger();
    else if (tag === TIMESTAMP_TAG && cursor.offset === 2) timeMs = readTimestampField(cursor);
    else if (tag === AUTHOR_TAG) author = readAuthor(cursor);
    else if (tag === KIND_TAG) kind = cursor.readInteger();
    else if (tag === OPERATION_TAG) operation = decodeOperation(cursor.readMessage(), Infinity);
    else if (tag === MAX_RESULT_KEYS_TAG) maxResultKeys = cursor.readInteger();
    else if (tag === CLIENT_ID_TAG) clientId = cursor.readVarint64();
    else if (tag === REQUEST_ID_TAG) requestId = cursor.readVarint64();
    else cursor.skip(tag & 7);
  }
  const request = validateRequestId({ clientId, requestId });
  const routed = validateRetryIds({ routerId, routerCall, routerPending });
  if (kind === PUT_KIND_NUMBER) {
    if (wanted === "view")
      return new ZeroCopyPut(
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
  if (kind !== OPERATION_KIND_NUMBER) return readWithCodec(bytes, kind, { request, routed, timeMs, author });
  if (operation === null || operation.kind === "range")
    throw invalidArgumentError("an entry has no operation");
  if (maxResultKeys > 0)
    return { kind: "operation", operation, maxResultKeys, request, routed, timeMs, author };
  return { kind: "operation", operation, request, routed, timeMs, author };
}

function readWithCodec(bytes: Buffer, kind: number, shared: DeduplicationIds & CommandStamp): Command {
  const codec = CODEC_BY_KIND_NUMBER.get(kind);
  if (typeof codec !== "object")
    throw invalidArgumentError(`entry kind ${kind} is not known to this version`);
  return { ...codec.decode(new ProtoFields(bytes), shared), ...shared };
}
