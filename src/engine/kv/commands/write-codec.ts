/**
 * Encodes and decodes the writes of a batch: the messages Write and WriteList of raft.proto.
 *
 * Some functions work directly on the encoded bytes, so that a frontend can forward writes without decoding them.
 */
import { bytesTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import type { KeyValueToPut } from "./command.ts";

/** The key and value of a protobuf `Write` message. Both point into the encoded message, and are not copies. */
export interface KeyAndValueBuffers {
  readonly key: Buffer;
  readonly value: Buffer;
}

const KEY_FIELD = 1;
const VALUE_FIELD = 2;
/** The field `writes` of WriteList and of PutManyArgs. */
const WRITES_FIELD = 1;

const EMPTY_BUFFER: Buffer = Buffer.alloc(0);

export function encodeWrite({ key, value }: KeyValueToPut | KeyAndValueBuffers): Buffer {
  return encodeMessage([
    [KEY_FIELD, key],
    [VALUE_FIELD, value],
  ]);
}

/** Splits an encoded Write into its key and value. Throws RaftKvError "invalidArgument" if it is malformed. */
export function splitKeyAndValue(bytes: Buffer): KeyAndValueBuffers {
  let [key, value] = [EMPTY_BUFFER, EMPTY_BUFFER];
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY_FIELD)) key = cursor.readBytes();
    else if (tag === bytesTag(VALUE_FIELD)) value = cursor.readBytes();
    else cursor.skip(tag & 7);
  }
  return { key, value };
}

export function encodeWriteList(writes: readonly KeyValueToPut[]): Buffer {
  return encodeMessage(writes.map((write) => [WRITES_FIELD, encodeWrite(write)]));
}

/** Decodes a WriteList. Throws RaftKvError "invalidArgument" if it is malformed. */
export function decodeWriteList(bytes: Buffer): readonly KeyValueToPut[] {
  const writes: KeyValueToPut[] = [];
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(WRITES_FIELD)) writes.push(decodeWrite(cursor.readBytes()));
    else cursor.skip(tag & 7);
  }
  return writes;
}

function decodeWrite(bytes: Buffer): KeyValueToPut {
  let [key, value] = ["", ""];
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY_FIELD)) key = cursor.readByteString();
    else if (tag === bytesTag(VALUE_FIELD)) value = cursor.readByteString();
    else cursor.skip(tag & 7);
  }
  return { key, value };
}

/** Truncates an encoded PutManyArgs message after its first `count` writes. Throws if the message is malformed. */
export function truncateEncodedWrites(bytes: Buffer, count: number): Buffer {
  const cursor = new MessageCursor(bytes);
  for (let found = 0; found < count;) {
    const tag = cursor.nextTag();
    if (tag === null) break;
    if (tag === bytesTag(WRITES_FIELD)) found += 1;
    cursor.skip(tag & 7);
  }
  return bytes.subarray(0, cursor.offset);
}
