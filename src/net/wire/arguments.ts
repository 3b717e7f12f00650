/** Checks what clients send, and turns it into the types that the rest of the program uses. */
import type { ByteString } from "../../base/byte-string.ts";
import { describeError } from "../../base/errors.ts";
import type { PutCommand, PutManyCommand, KeyValueToPut } from "../../engine/kv/commands/command.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { isWtf8 } from "../../base/text.ts";
import type { KeyValue, PutManyArgs } from "./wire.ts";
import { splitKeyAndValue, type KeyAndValueBuffers } from "../../engine/kv/commands/write-codec.ts";
import { validateRequestId, validateFrontendRetryIds } from "../../engine/kv/commands/write-ids.ts";

/** The maximum number of writes in a PutMany. A server does nothing else while it applies them. */
export const MAX_PUT_MANY_WRITES = 4096;

/** etcd's default for --max-request-bytes. */
export const MAX_ETCD_REQUEST_BYTES = 1.5 * 1024 * 1024;

/**
 * The highest configurable request limit. A write becomes a log entry, which must fit into one message between members.
 * An entry that did not fit could not be replicated, and would block all later entries.
 */
export const MAX_CONFIGURABLE_REQUEST_BYTES = 64 * 1024 * 1024;

/** The size limit of a PutMany. If a single Put may be larger than this, a PutMany may be as large as that Put. */
const MAX_PUT_MANY_BYTES = 1024 * 1024;
/** The maximum number of bytes that protobuf encoding adds to the key and value of one write. */
const MAX_PROTOBUF_BYTES_ADDED_PER_WRITE = 16;

/** Size limits for keys and values, in UTF-8 bytes. */
export interface KeyValueSizeLimits {
  readonly maxKeyBytes: number;
  readonly maxValueBytes: number;
}

/** Throws RaftKvError "invalidArgument" for a key that is empty, too long or not UTF-8. */
export function parseKey(key: Buffer, limits: KeyValueSizeLimits): ByteString {
  if (key.length === 0) throw invalidArgumentError("the key is empty");
  return validateTextAsByteString("key", key, limits.maxKeyBytes);
}

/** Validates a Put and converts it to a command. Throws RaftKvError "invalidArgument". */
export function parsePut(message: KeyValue, limits: KeyValueSizeLimits): PutCommand {
  const write = parseWrite(message, limits);
  return {
    kind: "put",
    ...write,
    request: validateRequestId(message),
    routed: validateFrontendRetryIds(message),
  };
}

/**
 * Validates a Put before a frontend forwards it. Throws RaftKvError "invalidArgument".
 *
 * Only the leader checks that the value is UTF-8, which saves the frontend 1 µs. The fields that `validateFrontendRetryIds`
 * reads are not checked, because the frontend overwrites them.
 */
export function checkPut(message: KeyValue, limits: KeyValueSizeLimits): void {
  parseKey(message.key, limits);
  checkSize("value", message.value, limits.maxValueBytes);
  validateRequestId(message);
}

/** Validates a PutMany and converts it to a command. Throws RaftKvError "invalidArgument", naming the first invalid write. */
export function parsePutMany(message: PutManyArgs, limits: KeyValueSizeLimits): PutManyCommand {
  const request = validateRequestId(message);
  const routed = validateFrontendRetryIds(message);
  checkPutManyAndCountBytes(message, limits);
  const writes = message.writes.map((bytes, position) => {
    try {
      return parseWrite(splitKeyAndValue(bytes), limits);
    } catch (error) {
      throw invalidArgumentError(`write ${position + 1} of the batch: ${describeError(error)}`);
    }
  });
  return { kind: "putMany", writes, request, routed };
}

/**
 * Checks the number and the size of the writes, which is all that a frontend checks before it forwards them. Returns the
 * size in bytes. Throws RaftKvError "invalidArgument".
 */
export function checkPutManyAndCountBytes({ writes }: PutManyArgs, limits: KeyValueSizeLimits): number {
  if (writes.length === 0) throw invalidArgumentError("the batch is empty");
  if (writes.length > MAX_PUT_MANY_WRITES)
    throw invalidArgumentError(`the batch has more than ${MAX_PUT_MANY_WRITES} writes`);
  const maxBytes = Math.max(
    MAX_PUT_MANY_BYTES,
    limits.maxKeyBytes + limits.maxValueBytes + MAX_PROTOBUF_BYTES_ADDED_PER_WRITE,
  );
  const bytes = writes.reduce((sum, write) => sum + write.length, 0);
  if (bytes > maxBytes)
    throw invalidArgumentError(`the batch has ${bytes} bytes; the maximum is ${maxBytes}`);
  return bytes;
}

/**
 * Returns the request size limit of etcd's API. It is raised to fit the largest key and value that config.ini allows,
 * because `raftkv put` uses that API.
 */
export function etcdRequestSizeLimit({ maxKeyBytes, maxValueBytes }: KeyValueSizeLimits): number {
  return Math.max(
    MAX_ETCD_REQUEST_BYTES,
    maxKeyBytes + maxValueBytes + 2 * MAX_PROTOBUF_BYTES_ADDED_PER_WRITE,
  );
}

function parseWrite({ key, value }: KeyAndValueBuffers, limits: KeyValueSizeLimits): KeyValueToPut {
  return {
    key: parseKey(key, limits),
    value: validateTextAsByteString("value", value, limits.maxValueBytes),
  };
}

function validateTextAsByteString(name: string, bytes: Buffer, maxBytes: number): ByteString {
  checkSize(name, bytes, maxBytes);
  if (!isWtf8(bytes)) throw invalidArgumentError(`the ${name} is not valid UTF-8`);
  return bytes.toString("latin1");
}

function checkSize(name: string, bytes: Buffer, maxBytes: number): void {
  if (bytes.length <= maxBytes) return;
  throw invalidArgumentError(`the ${name} has ${bytes.length} bytes; the maximum is ${maxBytes}`);
}

/** Limits on the sampling time and the number of rows of a Top request, which lists the largest sources of load. */
export const TOP_COMMAND_MAX_SAMPLING_SECONDS = 30;
export const TOP_COMMAND_MAX_ROWS = 200;
