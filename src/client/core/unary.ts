/**
 * Makes unary calls directly on a channel. grpc-js's `makeUnaryRequest` would create a stack trace, an event emitter
 * and an interceptor chain for each call.
 */
import type * as Grpc from "@grpc/grpc-js";
import { describeError } from "../../base/errors.ts";
import { STATUS } from "../../net/grpc/status.ts";
import type { Rpc } from "../../net/wire/rpc.ts";

export type UnaryOutcome<Response> = { readonly response: Response } | { readonly error: Grpc.ServiceError };

/** Starts the call, and calls `done` once, asynchronously. Returns a function that cancels the call. */
export function startUnaryCall<Request, Response>(
  channel: Grpc.ChannelInterface,
  { path, responseDeserialize }: Rpc<Request, Response>,
  {
    message,
    metadata,
    timeoutMs,
  }: { readonly message: Buffer; readonly metadata: Grpc.Metadata; readonly timeoutMs: number },
  done: (attempt: UnaryOutcome<Response>) => void,
): () => void {
  const call = channel.createCall(path, Date.now() + Math.ceil(timeoutMs), null, null, null);
  let answer: Buffer | null = null;
  call.start(metadata, {
    onReceiveMetadata() {},
    onReceiveMessage(bytes: Buffer) {
      answer = bytes;
      call.startRead();
    },
    onReceiveStatus: (status) => done(decodeUnaryOutcome(status, answer, responseDeserialize)),
  });
  call.startRead();
  call.sendMessageWithContext({}, message);
  call.halfClose();
  return () => call.cancelWithStatus(STATUS.cancelled, "the call was cancelled");
}

function decodeUnaryOutcome<Response>(
  status: Grpc.StatusObject,
  answer: Buffer | null,
  decode: (bytes: Buffer) => Response,
): UnaryOutcome<Response> {
  if (status.code !== STATUS.ok) return errorOutcome(status);
  if (answer === null)
    return errorOutcome({ ...status, code: STATUS.internal, details: "the answer has no message" });
  try {
    return { response: decode(answer) };
  } catch (error) {
    return errorOutcome({
      ...status,
      code: STATUS.internal,
      details: `the answer is malformed: ${describeError(error)}`,
    });
  }
}

function errorOutcome(status: Grpc.StatusObject): UnaryOutcome<never> {
  return { error: Object.assign(new Error(status.details), status) };
}
