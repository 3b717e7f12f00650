/** The server's end of a stream of multiplexed calls (../multiplexing.ts). */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { sliceOrCopy } from "../../../base/slice-or-copy.ts";
import { LENGTH_PREFIX_BYTES } from "../message.ts";
import { encodeErrorResponse, CALL_ID_BYTES, MULTIPLEXED_HEADER } from "../multiplexing.ts";
import { GrpcError, STATUS } from "../status.ts";
import { CALL_OVERHEAD_BYTES } from "./call-memory.ts";
import type { CallHandler, GrpcMethodImplementation, ServerCall } from "./server-call.ts";

/**
 * Serves one multiplexed request, and calls `answer` exactly once. The request's metadata comes from the shared
 * `stream`. That stream may have been open for days, so check the caller's permissions for every request.
 */
export type MultiplexedRequestHandler = (
  request: Buffer,
  stream: ServerCall,
  answer: (outcome: Uint8Array | GrpcError) => void,
) => void;

const REQUEST_BODY_OFFSET = CALL_ID_BYTES + LENGTH_PREFIX_BYTES;
/** A scratch buffer for the length prefix, call id and status, shared by all responses. */
const HEADER_SCRATCH = Buffer.alloc(LENGTH_PREFIX_BYTES + CALL_ID_BYTES + 1);

/**
 * Wraps `method` so that it also accepts many calls multiplexed on one stream. Such calls bypass the fair scheduler, so
 * use this only for high-priority methods between members.
 */
export function withMultiplexing(
  method: GrpcMethodImplementation,
  serve: MultiplexedRequestHandler,
): GrpcMethodImplementation {
  return (call) =>
    call.header(MULTIPLEXED_HEADER) === null ? method(call) : new MultiplexedCalls(call, serve);
}

class MultiplexedCalls implements CallHandler {
  readonly #stream: ServerCall;
  readonly #serve: MultiplexedRequestHandler;
  #inFlightCount = 0;
  #hasClientHalfClosed = false;

  constructor(stream: ServerCall, serve: MultiplexedRequestHandler) {
    this.#stream = stream;
    this.#serve = serve;
    stream.markHandlerRunning();
    stream.sendHeaders();
    declarePendingWork("unanswered multiplexed calls", () => this.#inFlightCount);
  }

  onMessage(message: Buffer): void {
    const stream = this.#stream;
    if (message.length < REQUEST_BODY_OFFSET) throw new GrpcError(STATUS.internal, "a request without an id");
    const id = message.readUInt32BE(0);
    const heldBytes = CALL_OVERHEAD_BYTES + message.length;
    this.#inFlightCount += 1;
    stream.chargeMemory(heldBytes);
    // Backpressure: replenish the flow-control window only while the client keeps reading its responses.
    if (stream.isDrained) stream.replenishWindow();
    this.#serve(sliceOrCopy(message, REQUEST_BODY_OFFSET, message.length), stream, (outcome) => {
      this.#inFlightCount -= 1;
      stream.chargeMemory(-heldBytes);
      if (outcome instanceof GrpcError) this.#send(id, outcome.status, encodeErrorResponse(outcome));
      else this.#send(id, STATUS.ok, outcome);
      if (this.#hasClientHalfClosed) this.onClientHalfClosed();
    });
  }

  onClientHalfClosed(): void {
    this.#hasClientHalfClosed = true;
    if (this.#inFlightCount === 0) this.#stream.end();
  }

  onCancelled(): void {
    this.onClientHalfClosed();
  }

  onDrained(): void {
    this.#stream.replenishWindow();
  }

  #send(id: number, status: number, content: Uint8Array): void {
    HEADER_SCRATCH.writeUInt32BE(CALL_ID_BYTES + 1 + content.length, 1);
    HEADER_SCRATCH.writeUInt32BE(id, LENGTH_PREFIX_BYTES);
    HEADER_SCRATCH[LENGTH_PREFIX_BYTES + CALL_ID_BYTES] = status;
    if (!this.#stream.trySendWithoutQueueing(HEADER_SCRATCH, content))
      this.#stream.send(Buffer.concat([HEADER_SCRATCH, content]));
  }
}
