/** Sends unary responses, buffering no more than flow control lets the client receive. */
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ChunkedMessage, ServerCall } from "../../net/grpc/server/server-call.ts";
import type { RpcWithGrpcFraming } from "../../net/wire/definition.ts";
import { trackSendCompletion } from "../load/long-answers.ts";

/**
 * A response above this size is sent in chunks, and does not count against the memory limit for buffered responses. It
 * could otherwise exceed that limit by itself, and never be delivered.
 */
const MAX_BUFFERED_RESPONSE_BYTES = 64 * 1024 * 1024;
const CHUNK_BYTES = 256 * 1024;

/** The highest limit on message size that a gRPC client can configure. */
export const MAX_RESPONSE_BYTES = 2 ** 31 - 1;

/** If a response contains a string above this length, encoding is deferred until the client can receive the response. */
const MAX_EAGERLY_ENCODED_STRING_CHARS = 8192;

export function sendBytes(call: ServerCall, message: Buffer | ChunkedMessage): void {
  const isWhole = message instanceof Uint8Array;
  if (isWhole && message.length <= MAX_BUFFERED_RESPONSE_BYTES) return call.reply(message);
  if (message.byteLength > MAX_RESPONSE_BYTES) {
    if (!isWhole) message.release?.();
    const what = `a response of ${message.byteLength} bytes, the limit is ${MAX_RESPONSE_BYTES}: set "limit"`;
    return call.fail(new GrpcError(STATUS.resourceExhausted, what));
  }
  call.sendChunked(
    trackSendCompletion(
      call,
      isWhole ? { byteLength: message.length, chunks: splitIntoChunks(message) } : message,
    ),
  );
  call.end();
}

function* splitIntoChunks(message: Buffer): Generator<Buffer> {
  for (let at = 0; at < message.length; at += CHUNK_BYTES) yield message.subarray(at, at + CHUNK_BYTES);
}

/**
 * Sends a response and ends the call. Long strings and lists are not encoded until the client can receive them. That takes
 * memory which other clients may hold, so a vital call is answered at once.
 */
export function sendReply(
  call: ServerCall,
  response: object,
  frame: RpcWithGrpcFraming["frameResponse"],
): void {
  const values: readonly unknown[] = Object.values(response);
  const mayBeLong = values.some(isListOrLongString) && !values.some((value) => value instanceof Uint8Array);
  const mayWait = mayBeLong && !call.memory.isVital;
  const { error, code, value } = response as Readonly<Record<string, unknown>>;
  if (typeof error === "string" && error !== "")
    call.record.replyError = typeof code === "string" ? code : "ERROR";
  if (mayWait && typeof value === "string") call.record.sentBytes += value.length;
  call.send(mayWait ? () => frame(response) : frame(response));
  call.end();
}

function isListOrLongString(value: unknown): boolean {
  return typeof value === "string" ? value.length > MAX_EAGERLY_ENCODED_STRING_CHARS : Array.isArray(value);
}
