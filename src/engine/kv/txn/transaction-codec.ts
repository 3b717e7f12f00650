/**
 * Decodes and encodes the requests of etcd's KV service (proto/etcd/rpc.proto). The log stores each request as the
 * client sent it, and every member computes the response.
 *
 * Validation runs in the same order as in etcd and uses the same error messages, because etcd's clients depend on them.
 */
import { unreachable } from "../../../base/assert.ts";
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import { DEFAULT_MAX_TXN_OPS } from "../commands/admission.ts";
import { onlyKeyOf, singleKeyRange, type KeyRange } from "../key-range.ts";
import { NO_LEASE } from "../key-version.ts";
import { MAX_TXN_NESTING } from "../log-rules.ts";
import {
  COMPARE_FIELDS,
  DELETE_RANGE_REQUEST_FIELDS,
  PUT_REQUEST_FIELDS,
  RANGE_REQUEST_FIELDS,
  TXN_REQUEST_FIELDS,
} from "./etcd-fields.ts";
import type {
  TxnComparison,
  DeleteOperation,
  KvOperation,
  PutOperation,
  RangeOperation,
  SortOrder,
  TxnOperation,
  KeyValueFieldName,
} from "./transaction.ts";

/** The protobuf field number of each kind of operation. RequestOp and ResponseOp use the same numbers. */
export const REQUEST_OP_FIELDS = { range: 1, put: 2, delete: 3, transaction: 4 } as const;

const SORT_ORDERS: readonly SortOrder[] = ["none", "ascending", "descending"];
const SORT_TARGETS: readonly KeyValueFieldName[] = [
  "key",
  "version",
  "createRevision",
  "modRevision",
  "value",
];
const COMPARISON_OPERATORS = ["equal", "greater", "less", "notEqual"] as const;
const COMPARE_TARGETS = ["version", "createRevision", "modRevision", "value", "lease"] as const;

/** A Compare message has one operand field per target. Its field number is this plus the target's index in `COMPARE_TARGETS`. */
const LOWEST_OPERAND_FIELD_NUMBER = COMPARE_FIELDS.version;

/** etcd's `range_end` for "all keys from the start key on". */
const UNBOUNDED_RANGE_END = "\0";

/** Values longer than this stay views of the request, instead of being copied into a string. */
const MAX_BYTES_DECODED_AS_STRING = 64;

const sharedProtobufWriter = new MessageWriter();

export function keyRangeFromEtcd(key: ByteString, rangeEnd: ByteString): KeyRange {
  if (rangeEnd === "") return singleKeyRange(key);
  return { start: key, end: rangeEnd === UNBOUNDED_RANGE_END ? null : rangeEnd };
}

/** Decodes a RequestOp. Throws RaftKvError "invalidArgument" if it is invalid or empty. */
export function decodeOperation(
  cursor: MessageCursor,
  maxOperations = DEFAULT_MAX_TXN_OPS,
  nesting = 0,
): KvOperation {
  let operation: KvOperation | null = null;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(REQUEST_OP_FIELDS.range)) operation = decodeRange(cursor.readMessage());
    else if (tag === bytesTag(REQUEST_OP_FIELDS.put)) operation = decodePut(cursor.readMessage());
    else if (tag === bytesTag(REQUEST_OP_FIELDS.delete)) operation = decodeDelete(cursor.readMessage());
    else if (tag === bytesTag(REQUEST_OP_FIELDS.transaction))
      operation = decodeTransaction(cursor.readMessage(), maxOperations, nesting);
    else cursor.skip(tag & 7);
  }
  if (operation === null) throw invalidArgumentError("key not found");
  return operation;
}

/** Decodes a RangeRequest. */
export function decodeRange(cursor: MessageCursor): RangeOperation {
  let key = "";
  let rangeEnd = "";
  let revision = 0;
  let limit = 0;
  let order = 0;
  let sortBy = 0;
  let serializable = false;
  let countOnly = false;
  let keysOnly = false;
  let minModRevision = 0;
  let maxModRevision = 0;
  let minCreateRevision = 0;
  let maxCreateRevision = 0;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(RANGE_REQUEST_FIELDS.key)) key = cursor.readByteString();
    else if (tag === bytesTag(RANGE_REQUEST_FIELDS.range_end)) rangeEnd = cursor.readByteString();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.limit)) limit = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.revision)) revision = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.sort_order)) order = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.sort_target)) sortBy = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.serializable)) serializable = cursor.readInteger() !== 0;
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.keys_only)) keysOnly = cursor.readInteger() !== 0;
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.count_only)) countOnly = cursor.readInteger() !== 0;
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.min_mod_revision)) minModRevision = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.max_mod_revision)) maxModRevision = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.min_create_revision))
      minCreateRevision = cursor.readInteger();
    else if (tag === integerTag(RANGE_REQUEST_FIELDS.max_create_revision))
      maxCreateRevision = cursor.readInteger();
    else cursor.skip(tag & 7);
  }
  return {
    kind: "range",
    range: keyRangeFromEtcd(requireKey(key), rangeEnd),
    revision,
    limit,
    order: decodeSortEnum(SORT_ORDERS, order),
    sortBy: decodeSortEnum(SORT_TARGETS, sortBy),
    serializable,
    countOnly,
    keysOnly,
    minModRevision,
    maxModRevision,
    minCreateRevision,
    maxCreateRevision,
  };
}

/** Decodes a PutRequest. */
export function decodePut(cursor: MessageCursor): PutOperation {
  let key = "";
  let value: ByteString | ByteRange = "";
  let lease = NO_LEASE;
  let wantsFormer = false;
  let keepsValue = false;
  let keepsLease = false;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(PUT_REQUEST_FIELDS.key)) key = cursor.readByteString();
    else if (tag === bytesTag(PUT_REQUEST_FIELDS.value)) value = readValue(cursor);
    else if (tag === integerTag(PUT_REQUEST_FIELDS.lease)) lease = cursor.readBigInt();
    else if (tag === integerTag(PUT_REQUEST_FIELDS.prev_kv)) wantsFormer = cursor.readInteger() !== 0;
    else if (tag === integerTag(PUT_REQUEST_FIELDS.ignore_value)) keepsValue = cursor.readInteger() !== 0;
    else if (tag === integerTag(PUT_REQUEST_FIELDS.ignore_lease)) keepsLease = cursor.readInteger() !== 0;
    else cursor.skip(tag & 7);
  }
  requireKey(key);
  if (keepsValue && value !== "") throw invalidArgumentError("value is provided");
  if (keepsLease && lease !== NO_LEASE) throw invalidArgumentError("lease is provided");
  return {
    kind: "put",
    key,
    value: keepsValue ? null : value,
    lease: keepsLease ? null : lease,
    wantsFormer,
  };
}

function readValue(cursor: MessageCursor): ByteString | ByteRange {
  const length = cursor.readInteger();
  const { bytes, offset: start } = cursor;
  cursor.advance(length);
  return length > MAX_BYTES_DECODED_AS_STRING
    ? { bytes, start, length }
    : bytes.toString("latin1", start, cursor.offset);
}

/** Decodes a DeleteRangeRequest. */
export function decodeDelete(cursor: MessageCursor): DeleteOperation {
  let key = "";
  let rangeEnd = "";
  let wantsFormer = false;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(DELETE_RANGE_REQUEST_FIELDS.key)) key = cursor.readByteString();
    else if (tag === bytesTag(DELETE_RANGE_REQUEST_FIELDS.range_end)) rangeEnd = cursor.readByteString();
    else if (tag === integerTag(DELETE_RANGE_REQUEST_FIELDS.prev_kv))
      wantsFormer = cursor.readInteger() !== 0;
    else cursor.skip(tag & 7);
  }
  return { kind: "delete", range: keyRangeFromEtcd(requireKey(key), rangeEnd), wantsFormer };
}

/**
 * Decodes a TxnRequest. The operation limit of a nested transaction is its parent's limit minus the length of the
 * parent's longest list (`compare`, `success` or `failure`). This also bounds the nesting depth.
 */
export function decodeTransaction(
  cursor: MessageCursor,
  maxOperations = DEFAULT_MAX_TXN_OPS,
  nesting = 0,
): TxnOperation {
  const compare: MessageCursor[] = [];
  const success: MessageCursor[] = [];
  const failure: MessageCursor[] = [];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(TXN_REQUEST_FIELDS.compare)) compare.push(cursor.readMessage());
    else if (tag === bytesTag(TXN_REQUEST_FIELDS.success)) success.push(cursor.readMessage());
    else if (tag === bytesTag(TXN_REQUEST_FIELDS.failure)) failure.push(cursor.readMessage());
    else cursor.skip(tag & 7);
  }
  const left = maxOperations - Math.max(compare.length, success.length, failure.length);
  if (left < 0 || nesting > MAX_TXN_NESTING) throw invalidArgumentError("too many operations in txn request");
  return {
    kind: "transaction",
    compare: compare.map(decodeComparison),
    success: success.map((operation) => decodeOperation(operation, left, nesting + 1)),
    failure: failure.map((operation) => decodeOperation(operation, left, nesting + 1)),
  };
}

function requireKey(key: ByteString): ByteString {
  if (key === "") throw invalidArgumentError("key is not provided");
  return key;
}

function decodeComparison(cursor: MessageCursor): TxnComparison {
  let relation = 0;
  let target = 0;
  let key = "";
  let rangeEnd = "";
  const operands: TxnComparison["operand"][] = [0, 0, 0, "", NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(COMPARE_FIELDS.result)) relation = cursor.readInteger();
    else if (tag === integerTag(COMPARE_FIELDS.target)) target = cursor.readInteger();
    else if (tag === bytesTag(COMPARE_FIELDS.key)) key = cursor.readByteString();
    else if (tag === integerTag(COMPARE_FIELDS.version)) operands[0] = cursor.readInteger();
    else if (tag === integerTag(COMPARE_FIELDS.create_revision)) operands[1] = cursor.readInteger();
    else if (tag === integerTag(COMPARE_FIELDS.mod_revision)) operands[2] = cursor.readInteger();
    else if (tag === bytesTag(COMPARE_FIELDS.value)) operands[3] = readValue(cursor);
    else if (tag === integerTag(COMPARE_FIELDS.lease)) operands[4] = cursor.readBigInt();
    else if (tag === bytesTag(COMPARE_FIELDS.range_end)) rangeEnd = cursor.readByteString();
    else cursor.skip(tag & 7);
  }
  const range = keyRangeFromEtcd(requireKey(key), rangeEnd);
  const field = COMPARE_TARGETS[target];
  const comparedWith = COMPARISON_OPERATORS[relation];
  // Reject an unknown comparison, unlike etcd, which treats it as true.
  if (field === undefined || comparedWith === undefined)
    throw invalidArgumentError("unknown comparison in txn request");
  return { range, field, relation: comparedWith, operand: operands[target] ?? 0 };
}

function decodeSortEnum<Name>(names: readonly Name[], number: number): Name {
  const name = names[number];
  if (name === undefined) throw invalidArgumentError("invalid sort option");
  return name;
}

/** Encodes an operation as a RequestOp. */
export function encodeOperation(operation: KvOperation): Buffer {
  sharedProtobufWriter.clear();
  writeAsRequestOp(sharedProtobufWriter, operation);
  return sharedProtobufWriter.toBuffer(0);
}

/** Writes an operation as a RequestOp. */
export function writeAsRequestOp(out: MessageWriter, operation: KvOperation): void {
  const before = out.byteLength;
  writeOperationFields(out, operation);
  out.prependFieldHeader(REQUEST_OP_FIELDS[operation.kind], before);
}

function writeOperationFields(out: MessageWriter, operation: KvOperation): void {
  switch (operation.kind) {
    case "put": {
      const { key, value, lease, wantsFormer } = operation;
      out.writeField(PUT_REQUEST_FIELDS.ignore_lease, Number(lease === null));
      out.writeField(PUT_REQUEST_FIELDS.ignore_value, Number(value === null));
      out.writeField(PUT_REQUEST_FIELDS.prev_kv, Number(wantsFormer));
      out.writeField(PUT_REQUEST_FIELDS.lease, lease ?? NO_LEASE);
      if (typeof value === "string") out.writeField(PUT_REQUEST_FIELDS.value, value);
      else if (value !== null) out.writeByteRangeField(PUT_REQUEST_FIELDS.value, value);
      return out.writeField(PUT_REQUEST_FIELDS.key, key);
    }
    case "delete":
      out.writeField(DELETE_RANGE_REQUEST_FIELDS.prev_kv, Number(operation.wantsFormer));
      return writeKeyRangeFields(out, operation.range, DELETE_RANGE_REQUEST_FIELDS);
    case "range":
      return writeRangeRequestFields(out, operation);
    case "transaction":
      writeRepeatedField(out, TXN_REQUEST_FIELDS.failure, operation.failure, writeAsRequestOp);
      writeRepeatedField(out, TXN_REQUEST_FIELDS.success, operation.success, writeAsRequestOp);
      return writeRepeatedField(out, TXN_REQUEST_FIELDS.compare, operation.compare, writeComparison);
    default:
      return unreachable(operation);
  }
}

function writeRepeatedField<T>(
  out: MessageWriter,
  field: number,
  items: readonly T[],
  write: (out: MessageWriter, item: T) => void,
): void {
  for (let at = items.length - 1; at >= 0; at--) {
    const before = out.byteLength;
    write(out, items[at] as T);
    out.prependFieldHeader(field, before);
  }
}

function writeRangeRequestFields(out: MessageWriter, operation: RangeOperation): void {
  out.writeField(RANGE_REQUEST_FIELDS.max_create_revision, operation.maxCreateRevision);
  out.writeField(RANGE_REQUEST_FIELDS.min_create_revision, operation.minCreateRevision);
  out.writeField(RANGE_REQUEST_FIELDS.max_mod_revision, operation.maxModRevision);
  out.writeField(RANGE_REQUEST_FIELDS.min_mod_revision, operation.minModRevision);
  out.writeField(RANGE_REQUEST_FIELDS.count_only, Number(operation.countOnly));
  out.writeField(RANGE_REQUEST_FIELDS.keys_only, Number(operation.keysOnly));
  out.writeField(RANGE_REQUEST_FIELDS.serializable, Number(operation.serializable));
  out.writeField(RANGE_REQUEST_FIELDS.sort_target, SORT_TARGETS.indexOf(operation.sortBy));
  out.writeField(RANGE_REQUEST_FIELDS.sort_order, SORT_ORDERS.indexOf(operation.order));
  out.writeField(RANGE_REQUEST_FIELDS.revision, operation.revision);
  out.writeField(RANGE_REQUEST_FIELDS.limit, operation.limit);
  writeKeyRangeFields(out, operation.range, RANGE_REQUEST_FIELDS);
}

function writeComparison(out: MessageWriter, { range, field, relation, operand }: TxnComparison): void {
  const target = COMPARE_TARGETS.indexOf(field);
  writeKeyRangeFields(out, range, COMPARE_FIELDS);
  if (typeof operand === "object") out.writeByteRangeField(LOWEST_OPERAND_FIELD_NUMBER + target, operand);
  else out.writeField(LOWEST_OPERAND_FIELD_NUMBER + target, operand);
  out.writeField(COMPARE_FIELDS.target, target);
  out.writeField(COMPARE_FIELDS.result, COMPARISON_OPERATORS.indexOf(relation));
}

function writeKeyRangeFields(
  out: MessageWriter,
  range: KeyRange,
  fields: Readonly<Record<"key" | "range_end", number>>,
): void {
  if (onlyKeyOf(range) === null) out.writeField(fields.range_end, range.end ?? UNBOUNDED_RANGE_END);
  out.writeField(fields.key, range.start);
}
