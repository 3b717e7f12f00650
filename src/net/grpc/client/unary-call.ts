import type { CallEnd, GrpcCallOptions, ClientCall, ResponseHandler, UnaryCallback } from "./client-call.ts";
import type { GrpcClient } from "./client.ts";
import type { OutgoingContent } from "../http2/stream.ts";
import { GrpcError, STATUS } from "../status.ts";

/** Starts a unary call, and passes its result to `done`. `request` must already have gRPC's length prefix (message.ts). */
export function sendUnaryRequest(
  client: GrpcClient,
  path: string,
  request: OutgoingContent,
  options: GrpcCallOptions,
  done: UnaryCallback,
  began?: ResponseHandler["onResponseHeaders"],
): ClientCall {
  const call = client.call(path, options, new UnaryResponseHandler(done, began));
  call.send(request, true);
  return call;
}

export class UnaryResponseHandler implements ResponseHandler {
  readonly onResponseHeaders: NonNullable<ResponseHandler["onResponseHeaders"]>;
  readonly #onDone: UnaryCallback;
  #answer: Buffer | null = null;

  constructor(done: UnaryCallback, began: ResponseHandler["onResponseHeaders"] = ignoreHeaders) {
    this.onResponseHeaders = began;
    this.#onDone = done;
  }

  onMessage(message: Buffer): void {
    if (this.#answer !== null) throw new GrpcError(STATUS.internal, "more than one answer");
    this.#answer = message;
  }

  onCallEnded(end: CallEnd): void {
    if (end.error !== null) this.#onDone(null, end);
    else if (this.#answer === null) this.#onDone(null, { ...end, error: MISSING_RESPONSE_ERROR });
    else this.#onDone(this.#answer, end);
  }

  onDrained(): void {}
}

function ignoreHeaders(): void {}

const MISSING_RESPONSE_ERROR = new GrpcError(STATUS.internal, "the call succeeded without an answer");
