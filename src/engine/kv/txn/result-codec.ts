/** Encodes operation results as responses of etcd's KV service (proto/etcd/rpc.proto). */
import { unreachable } from "../../../base/assert.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { MessageWriter, varint32Size } from "../../../base/protobuf/message-writer.ts";
import { bytesTag, integerTag } from "../../../base/protobuf/message-cursor.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import type { EncodableVersion } from "../store/store-reader.ts";
import type { IncludedFields, VersionList } from "../store/version-list.ts";
import {
  DELETE_RANGE_RESPONSE_FIELDS,
  RESPONSE_HEADER_FIELD,
  KEY_VALUE_FIELDS,
  PUT_RESPONSE_FIELDS,
  RANGE_RESPONSE_FIELDS,
  RESPONSE_HEADER_FIELDS,
  TXN_RESPONSE_FIELDS,
} from "./etcd-fields.ts";
import { REQUEST_OP_FIELDS } from "./transaction-codec.ts";
import type { OperationResult } from "./transaction.ts";

/**
 * Read-ahead does not pay off for a single value, so a result with one key skips it. But many of those results in one
 * transaction add up. A transaction with more operations than this therefore always uses read-ahead.
 */
const MAX_OPS_WITHOUT_READ_AHEAD = 16;

const CREATE_REVISION_TAG = integerTag(KEY_VALUE_FIELDS.create_revision);
const MOD_REVISION_TAG = integerTag(KEY_VALUE_FIELDS.mod_revision);
const VERSION_TAG = integerTag(KEY_VALUE_FIELDS.version);

const writer = new MessageWriter();

/** Encodes an operation's result as an etcd response. The header is omitted, because it differs between members. */
export function encodeResult(result: OperationResult): Buffer {
  writer.clear();
  writeResponseFields(writer, result);
  return writer.toBuffer(0);
}

/**
 * Writes etcd's response without its header. `isAlone` means that the result is not part of a large transaction. A
 * result that is alone and has only one key is read without read-ahead.
 */
export function writeResponseFields(out: MessageWriter, result: OperationResult, isAlone = true): void {
  switch (result.kind) {
    case "put":
      return writeVersions(out, PUT_RESPONSE_FIELDS.prev_kv, result.previousVersions, isAlone);
    case "delete":
      writeVersions(out, DELETE_RANGE_RESPONSE_FIELDS.prev_kvs, result.previousVersions, isAlone);
      return out.writeField(DELETE_RANGE_RESPONSE_FIELDS.deleted, result.count);
    case "range":
      out.writeField(RANGE_RESPONSE_FIELDS.count, result.count);
      out.writeField(RANGE_RESPONSE_FIELDS.more, Number(result.more));
      return writeVersions(out, RANGE_RESPONSE_FIELDS.kvs, result.versions, isAlone);
    case "transaction":
      for (let at = result.results.length - 1; at >= 0; at--)
        writeResponseOp(
          out,
          result.results[at] as OperationResult,
          isAlone && result.results.length <= MAX_OPS_WITHOUT_READ_AHEAD,
        );
      return out.writeField(TXN_RESPONSE_FIELDS.succeeded, Number(result.succeeded));
    default:
      return unreachable(result);
  }
}

/** Writes one result of a transaction as a ResponseOp. */
export function writeResponseOp(out: MessageWriter, result: OperationResult, isAlone: boolean): void {
  const before = out.byteLength;
  writeResponseFields(out, result, isAlone);
  const beforeHeader = out.byteLength;
  // A nested transaction has an empty response header, as in etcd.
  if (result.kind !== "transaction") out.writeField(RESPONSE_HEADER_FIELDS.revision, result.revision);
  out.prependFieldHeader(RESPONSE_HEADER_FIELD, beforeHeader);
  out.prependFieldHeader(REQUEST_OP_FIELDS[result.kind], before);
  out.prependFieldHeader(TXN_RESPONSE_FIELDS.responses, before);
}

/** Encodes a result as a string. Returns null, without reading any value, if it would exceed `maxBytes`. */
export function encodeResultIfFits(result: OperationResult, maxBytes: number): ByteString | null {
  if (encodedResultSize(result, maxBytes) > maxBytes) return null;
  writer.clear();
  writeResponseFields(writer, result);
  return writer.buffer.toString("latin1", writer.messageStartOffset);
}

/** Computes a result's encoded size without reading any value. Stops counting once the size exceeds `maxBytes`. */
export function encodedResultSize(result: OperationResult, maxBytes: number): number {
  if (result.kind === "transaction") {
    let bytes = varintFieldSize(Number(result.succeeded));
    for (let at = 0; at < result.results.length && bytes <= maxBytes; at++)
      bytes += encodedResponseOpSize(result.results[at] as OperationResult, maxBytes - bytes);
    return bytes;
  }
  let bytes = result.kind === "put" ? 0 : varintFieldSize(result.count);
  if (result.kind === "range") bytes += varintFieldSize(Number(result.more));
  const list = result.kind === "range" ? result.versions : result.previousVersions;
  // Each version takes at least one byte, so a list this long cannot fit. Returning early avoids evaluating a lazy
  // list.
  if (list.length > maxBytes) return list.length;
  for (let at = 0; at < list.length && bytes <= maxBytes; at++)
    bytes += keyValueFieldSize(list.keyVersionViewAt(at), list.includedFields);
  return bytes;
}

/** Computes the encoded size of a ResponseOp. Stops counting once the size exceeds `maxBytes`. */
export function encodedResponseOpSize(result: OperationResult, maxBytes: number): number {
  const header = lengthDelimitedFieldSize(
    result.kind === "transaction" ? 0 : varintFieldSize(result.revision),
  );
  return lengthDelimitedFieldSize(lengthDelimitedFieldSize(header + encodedResultSize(result, maxBytes)));
}

/** Returns every list of key versions in a result, including those of nested transactions. */
export function keyVersionListsIn(result: OperationResult): readonly VersionList[] {
  if (result.kind === "transaction") return result.results.flatMap(keyVersionListsIn);
  return [result.kind === "range" ? result.versions : result.previousVersions];
}

/** Writes versions as a repeated KeyValue field. Starts with the last one, because MessageWriter writes backwards. */
function writeVersions(out: MessageWriter, field: number, versions: VersionList, isAlone: boolean): void {
  for (let at = versions.length - 1; at >= 0; at--)
    writeKeyValueField(
      out,
      field,
      versions.keyVersionViewAt(at),
      versions.includedFields,
      isAlone && versions.length === 1,
    );
}

/** Writes a version as an etcd KeyValue in the protobuf field `field`. */
export function writeKeyValueField(
  out: MessageWriter,
  field: number,
  version: EncodableVersion,
  shown: IncludedFields = "all",
  isAlone = false,
): void {
  const before = out.byteLength;
  writeKeyValue(out, version, shown, isAlone);
  out.prependFieldHeader(field, before);
}

/** Writes the fields of a KeyValue. The value is copied from the store directly into `out`, without a temporary buffer. */
export function writeKeyValue(
  out: MessageWriter,
  version: EncodableVersion,
  shown: IncludedFields,
  isAlone: boolean,
): void {
  if (shown !== "keys" && version.lease !== NO_LEASE) out.writeField(KEY_VALUE_FIELDS.lease, version.lease);
  if (shown === "all" && version.valueLength > 0) {
    const valueAt = out.reserve(version.valueLength);
    version.readValue(out.buffer, valueAt, isAlone);
    out.writeTagAndInteger(bytesTag(KEY_VALUE_FIELDS.value), version.valueLength);
  }
  // These fields are written in one go, because calls of the writer are most of the cost of a long list.
  const { key, createRevision, modRevision, version: counter } = version;
  let at = out.reserve(
    varintFieldSize(createRevision) + varintFieldSize(modRevision) + varintFieldSize(counter),
  );
  const { buffer } = out;
  at = writeCounterField(buffer, at, CREATE_REVISION_TAG, createRevision);
  at = writeCounterField(buffer, at, MOD_REVISION_TAG, modRevision);
  writeCounterField(buffer, at, VERSION_TAG, counter);
  if (typeof key === "string") out.writeField(KEY_VALUE_FIELDS.key, key);
  else out.writeByteRangeField(KEY_VALUE_FIELDS.key, key);
}

/** Writes a field with a one-byte tag and a positive integer, or nothing for 0. Returns the offset after it. */
function writeCounterField(target: Buffer, start: number, tag: number, value: number): number {
  if (value === 0) return start;
  let at = start;
  let rest = value;
  target[at++] = tag;
  for (; rest >= 2 ** 31; rest = Math.floor(rest / 0x80)) target[at++] = (rest & 0x7f) | 0x80;
  for (; rest >= 0x80; rest >>= 7) target[at++] = rest | 0x80;
  target[at] = rest;
  return at + 1;
}

/** Returns how many bytes `writeKeyValueField` writes. Assumes a field number up to 15, whose tag takes one byte. */
export function keyValueFieldSize(version: EncodableVersion, shown: IncludedFields = "all"): number {
  return lengthDelimitedFieldSize(encodedKeyValueSize(version, shown));
}

/** Returns the size of a version when it is encoded as an etcd KeyValue. */
export function encodedKeyValueSize(version: EncodableVersion, shown: IncludedFields = "all"): number {
  const { key, valueLength, createRevision, modRevision, lease } = version;
  const texts =
    (key.length === 0 ? 0 : lengthDelimitedFieldSize(key.length)) +
    (shown !== "all" || valueLength === 0 ? 0 : lengthDelimitedFieldSize(valueLength));
  const numbers =
    varintFieldSize(createRevision) + varintFieldSize(modRevision) + varintFieldSize(version.version);
  return texts + numbers + (shown === "keys" || lease === NO_LEASE ? 0 : leaseFieldSize(lease));
}

/** Returns the encoded size of a length-delimited protobuf field with `byteLength` bytes of content. */
function lengthDelimitedFieldSize(byteLength: number): number {
  return (byteLength < 0x80 ? 2 : varintFieldSize(byteLength)) + byteLength;
}

/** Returns the encoded size of a varint field. The value 0 takes no bytes, because protobuf omits it. */
function varintFieldSize(value: number): number {
  if (value === 0) return 0;
  if (value < 0) return 11;
  if (value < 2 ** 31) return 1 + varint32Size(value);
  return value < 2 ** 35 ? 6 : value < 2 ** 42 ? 7 : value < 2 ** 49 ? 8 : value < 2 ** 56 ? 9 : 10;
}

function leaseFieldSize(lease: LeaseId): number {
  // Compare as bigints, because Number() could round an id up across a varint size boundary.
  if (lease >= 0x100_0000_0000_0000n) return 10;
  return lease >= 0x2_0000_0000_0000n ? 9 : varintFieldSize(Number(lease));
}
