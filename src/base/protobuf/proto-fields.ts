import type { ByteString } from "../byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "./message-cursor.ts";

/**
 * Reads the fields of a protobuf message by number. An absent field reads as 0 or as empty. If a field occurs twice, the
 * last value counts. Each read scans the whole message, and throws RaftKvError "invalidArgument" if it is malformed.
 */
export class ProtoFields {
  readonly #cursor: MessageCursor;

  constructor(message: Buffer | MessageCursor) {
    this.#cursor = message instanceof MessageCursor ? message : new MessageCursor(message);
  }

  /** The message's bytes. They are not a copy. */
  get encoded(): Buffer {
    const { bytes, offset, end } = this.#cursor;
    return bytes.subarray(offset, end);
  }

  integerField(field: number): number {
    return this.#cursorsAt(integerTag(field)).at(-1)?.readInteger() ?? 0;
  }

  bigIntegerField(field: number): bigint {
    return this.#cursorsAt(integerTag(field)).at(-1)?.readBigInt() ?? 0n;
  }

  byteStringField(field: number): ByteString {
    return this.repeatedByteStringField(field).at(-1) ?? "";
  }

  messageField(field: number): ProtoFields {
    return this.repeatedMessageField(field).at(-1) ?? new ProtoFields(Buffer.alloc(0));
  }

  repeatedByteStringField(field: number): readonly ByteString[] {
    return this.#cursorsAt(bytesTag(field)).map((cursor) => cursor.readByteString());
  }

  repeatedMessageField(field: number): readonly ProtoFields[] {
    return this.#cursorsAt(bytesTag(field)).map((cursor) => new ProtoFields(cursor.readMessage()));
  }

  /** Returns a cursor at the value of each field with this tag. */
  #cursorsAt(tag: number): readonly MessageCursor[] {
    const { bytes, offset, end } = this.#cursor;
    const found: MessageCursor[] = [];
    for (const cursor = new MessageCursor(bytes, offset, end); cursor.seekToTag(tag); cursor.skip(tag & 7))
      found.push(new MessageCursor(bytes, cursor.offset, end));
    return found;
  }
}
