import { defined } from "../../base/assert.ts";
import type { CallHandler, Method, ServerCall } from "./server-call.ts";
import { GrpcError, STATUS } from "./status.ts";
import type { Task, TurnQueue } from "./turn-queue.ts";

/**
 * Serves one message. It must answer with `call.send` and `call.end`, or with `call.fail`, now or later, also if the
 * call is cancelled meanwhile. It may throw GrpcError before it returns.
 */
export type ServeUnary = (request: Buffer, call: ServerCall) => void;

/**
 * Returns a method that takes one message and answers with one. With a queue, the request is served when it is its
 * turn; without, as soon as it has arrived.
 */
export function unary(serve: ServeUnary, queue: TurnQueue | null = null): Method {
  return (call) => new UnaryCall(call, serve, queue);
}

class UnaryCall implements CallHandler, Task {
  readonly #call: ServerCall;
  readonly #serve: ServeUnary;
  readonly #queue: TurnQueue | null;
  /** Counted in the memory of the connection: the client may never end the call, and then it is never served. */
  #request: Buffer | null = null;

  constructor(call: ServerCall, serve: ServeUnary, queue: TurnQueue | null) {
    this.#call = call;
    this.#serve = serve;
    this.#queue = queue;
  }

  message(message: Buffer): void {
    if (this.#request !== null) throw new GrpcError(STATUS.internal, "more than one request message");
    this.#request = message;
    this.#call.hold(message.length);
  }

  ended(): void {
    if (this.#request === null) throw new GrpcError(STATUS.internal, "no request message");
    this.#call.beginWork();
    if (this.#queue === null || this.#queue.hasTime) this.run();
    else this.#queue.add(this, this.#call.connection);
  }

  /** Serves the request. */
  run(): void {
    const call = this.#call;
    const request = defined(this.#request, "a request is served once");
    this.#request = null;
    call.hold(-request.length);
    try {
      // The client may have given up while the request was queued.
      if (call.isOver || call.remainingMs === 0)
        throw new GrpcError(STATUS.deadlineExceeded, "the deadline passed before the request was served");
      this.#serve(request, call);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      call.fail(error);
    }
  }

  cancelled(): void {}

  drained(): void {}
}
