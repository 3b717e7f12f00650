/**
 * One key-value pair that `raftkv import` reads. A record's JSON fields show which program has written it:
 *
 *   {"key":"a","value":"1","ttl":30}                 raftkv export: text, or {"base64":"…"}
 *   {"key":"a","value":"1","revision":5}             raftkv list --json: the import ignores "revision". A leased key has "lease"
 *   {"key":"YQ==","value":"MQ==","mod_revision":2}   etcdctl get -w json: key and value in base64, no empty fields
 *   {"key":"a","value":"MQ==","flags":0}             consul kv export: the value in base64
 */
import type { ByteString } from "../base/byte-string.ts";
import { RaftKvError } from "../base/errors.ts";
import { bytesFromBase64, bytesFromJson } from "../base/json-bytes.ts";
import type { KeyValueToPut } from "../engine/kv/commands/command.ts";
import { describeFormatMismatch } from "../engine/storage/refusal.ts";
import { escapeUnprintable } from "../base/observability/printable.ts";

export interface KeyValueRecord extends KeyValueToPut {
  /** The lease's TTL in seconds; null if the key has no lease, or if the TTL is unknown. */
  readonly ttl: number | null;
  /** Set if the key had a lease whose TTL the record lacks, as in the output of etcdctl or of `raftkv list`. */
  readonly hasLeaseWithoutTtl?: boolean;
  /** Set if a record of etcd has no value, which is either empty or was not asked for. */
  readonly lacksValue?: boolean;
  /** Set if the key had flags in Consul. They are dropped, because RaftKV has no equivalent. */
  readonly hasConsulFlags?: boolean;
}

/** Where a record begins. */
export interface RecordLocation {
  /** The line number, starting at 1. */
  readonly number: number;
  /** The position in an array, such as "kvs[7]". It is needed because etcdctl writes all records on one line. */
  readonly path?: string;
}

export interface ImportLine extends KeyValueRecord, RecordLocation {}

/** A record that cannot be imported. */
export class LineError extends RaftKvError {
  readonly lineNumber: number;

  constructor({ number, path }: RecordLocation, message: string) {
    super("invalidArgument", path === undefined ? message : `${path}: ${message}`);
    this.lineNumber = number;
  }
}

/** The size limit of one input record. It fits the largest configurable key and value, even if every byte is escaped. */
export const MAX_IMPORTED_RECORD_BYTES = 32 * 1024 * 1024;

/** An export without a "format" field has version 1. Later versions must put that field in the first line. */
const EXPORT_FORMAT_VERSION = 1;
const MAX_ERROR_EXCERPT_CHARS = 60;
const BYTES_FIELD_SYNTAX_HINT = 'a string or {"base64":"…"}';

/** This decoder skips a byte order mark. */
const strictUtf8Decoder = new TextDecoder("utf-8", { fatal: true });

type Fields = Readonly<Record<string, unknown>>;

/** Parses one JSON record. Returns undefined for blank input, and throws LineError for invalid input. */
export function parseRecordJson(bytes: Uint8Array, place: RecordLocation): unknown {
  try {
    const text = strictUtf8Decoder.decode(bytes);
    return text.trim() === "" ? undefined : JSON.parse(text);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw new LineError(place, "it is not UTF-8 text");
    const cause = escapeUnprintable(error.message.replace(/^JSON Parse error: /, ""));
    throw new LineError(place, `it is not JSON: ${truncateForMessage(cause)}`);
  }
}

/** Converts a record of any supported format. Throws LineError, which names the bad field. */
export function decodeImportRecord(record: unknown, place: RecordLocation): KeyValueRecord {
  if (typeof record !== "object" || record === null || Array.isArray(record)) {
    throw new LineError(place, 'it is not of the form {"key":"…","value":"…"}');
  }
  const fields = record as Fields;
  if ("mod_revision" in fields || "create_revision" in fields) return decodeEtcdRecord(fields, place);
  if ("flags" in fields) return decodeConsulRecord(fields, place);
  if (place.path === undefined) return decodeRaftKvRecord(fields, place);
  // The encoding cannot be guessed: "test" is valid both as text and as base64.
  const why = 'without "mod_revision" (etcd) or "flags" (Consul), it is unknown whether "value" is base64';
  throw new LineError(place, `${why}. If it is text, write one record on each line, as jq -c '.[]' does`);
}

function decodeRaftKvRecord(
  { key, value, ttl = null, lease, ...others }: Fields,
  place: RecordLocation,
): KeyValueRecord {
  const { format } = others;
  if (typeof format === "number" && format > EXPORT_FORMAT_VERSION) {
    throw new LineError(place, `it ${describeFormatMismatch(format, EXPORT_FORMAT_VERSION)}`);
  }
  const unknown = Object.keys(others).find((name) => name !== "revision" && name !== "at");
  if (unknown !== undefined) {
    throw new LineError(
      place,
      `the field ${jsonExcerpt(unknown)} is unknown: expected "key", "value" or "ttl"`,
    );
  }
  const isTtl = ttl === null || (Number.isSafeInteger(ttl) && Number(ttl) > 0);
  if (!isTtl) throwInvalidField(place, "ttl", ttl, "a whole number of seconds, at least 1");
  return {
    key: bytesFromJson(key) ?? throwInvalidField(place, "key", key, BYTES_FIELD_SYNTAX_HINT),
    value: bytesFromJson(value) ?? throwInvalidField(place, "value", value, BYTES_FIELD_SYNTAX_HINT),
    ttl: ttl === null ? null : Number(ttl),
    ...(ttl === null && namesLease(lease) && { hasLeaseWithoutTtl: true }),
  };
}

function decodeEtcdRecord({ key, value, lease }: Fields, place: RecordLocation): KeyValueRecord {
  const content = {
    key: decodeBase64Field(place, "key", key),
    value: decodeBase64Field(place, "value", value ?? ""),
    ttl: null,
    ...((value ?? null) === null && { lacksValue: true }),
  };
  return namesLease(lease) ? { ...content, hasLeaseWithoutTtl: true } : content;
}

/** Returns whether the field "lease" has the id of a lease. The id can be a number or a string, and 0 means none. */
function namesLease(lease: unknown): boolean {
  return Number(lease ?? 0) !== 0;
}

function decodeConsulRecord({ key, value, flags }: Fields, place: RecordLocation): KeyValueRecord {
  const content = {
    key: bytesFromJson(key) ?? throwInvalidField(place, "key", key, "a string"),
    value: decodeBase64Field(place, "value", value === null ? "" : value),
    ttl: null,
  };
  return Number(flags) === 0 ? content : { ...content, hasConsulFlags: true };
}

function decodeBase64Field(place: RecordLocation, field: string, value: unknown): ByteString {
  return (
    (typeof value === "string" ? bytesFromBase64(value) : null) ??
    throwInvalidField(place, field, value, "base64")
  );
}

function throwInvalidField(place: RecordLocation, field: string, value: unknown, expected: string): never {
  const what = value === undefined ? "missing" : jsonExcerpt(value);
  throw new LineError(place, `the field "${field}" is ${what}: expected ${expected}`);
}

function jsonExcerpt(value: unknown): string {
  return truncateForMessage(JSON.stringify(value));
}

function truncateForMessage(text: string): string {
  return text.length > MAX_ERROR_EXCERPT_CHARS
    ? `${text.slice(0, MAX_ERROR_EXCERPT_CHARS).toWellFormed()}…`
    : text;
}
