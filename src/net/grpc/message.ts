/**
 * gRPC's length-prefixed message framing:
 *
 *   byte 0            1        5
 *        | compressed | length | message, `length` bytes |
 */
import type { MessageWriter } from "../../base/protobuf/message-writer.ts";

export const LENGTH_PREFIX_BYTES = 5;

/** Returns a copy of the message with gRPC's length prefix. */
export function frameMessage(message: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(LENGTH_PREFIX_BYTES + message.length);
  framed.set(message, LENGTH_PREFIX_BYTES);
  return fillLengthPrefix(framed);
}

/**
 * A message up to this size is copied into one buffer with its length prefix. For a longer one, the prefix is sent
 * separately.
 */
const MAX_BYTES_TO_CONCAT_WITH_PREFIX = 16_384;

/** Sends a message with a length prefix. The caller must not modify `message` afterwards. */
export function sendMessage(
  call: Record<"send" | "sendPartOfMessage", (content: Uint8Array) => void>,
  message: Uint8Array,
): void {
  if (message.length <= MAX_BYTES_TO_CONCAT_WITH_PREFIX) return call.send(frameMessage(message));
  call.sendPartOfMessage(lengthPrefixOf(message.length));
  call.send(message);
}

/** Returns the gRPC length prefix for a message of this size. */
export function lengthPrefixOf(byteLength: number): Buffer {
  const prefix = Buffer.alloc(LENGTH_PREFIX_BYTES);
  prefix.writeUInt32BE(byteLength, 1);
  return prefix;
}

/** Writes gRPC's length prefix into the first `LENGTH_PREFIX_BYTES` of the buffer, which the encoder has left free to avoid a copy. */
export function fillLengthPrefix(framed: Buffer): Buffer {
  framed[0] = 0;
  framed.writeUInt32BE(framed.length - LENGTH_PREFIX_BYTES, 1);
  return framed;
}

/** Prepends gRPC's length prefix to the finished message in `writer`. */
export function writeLengthPrefix(writer: MessageWriter): void {
  writer.writeBytes(lengthPrefixOf(writer.byteLength));
}
