import { untilAborted } from "../../../base/clock.ts";
import { describeError } from "../../../base/errors.ts";
import { MessageStream } from "../message-stream.ts";
import { type CallHandler, type GrpcMethodImplementation, type ServerCall } from "./server-call.ts";
import { GrpcError, STATUS } from "../status.ts";
import { toGrpcErrorOrNull } from "../call-errors.ts";
import { FairScheduler } from "./turn-queue.ts";
import { throwError } from "../tcp-socket.ts";
import { CALL_OVERHEAD_BYTES } from "./call-memory.ts";
import { ProcessLocal } from "../../../base/process/process-local.ts";

const defaultScheduler = new ProcessLocal(() => new FairScheduler());

/**
 * Serves a bidirectional streaming call. The call succeeds when the promise resolves. If the promise rejects with a
 * GrpcError, the client gets that error. The promise must settle soon after `ServerStream.signal` aborts.
 */
export type ServerStreamHandler = (stream: ServerStream) => Promise<void>;

/**
 * Returns a streaming method. Between messages it yields to the scheduler `turns`, so that a flood of empty messages
 * cannot stall the server.
 */
export function createStreamingMethod(
  serve: ServerStreamHandler,
  turns: FairScheduler = defaultScheduler.get(),
  isVital: boolean = false,
): GrpcMethodImplementation {
  return (call) => {
    call.memory.holdForStreamingHandler(call.connection, isVital);
    const stream = new ServerStream(call, turns);
    void runStreamHandler(serve, stream);
    return stream;
  };
}

async function runStreamHandler(serve: ServerStreamHandler, stream: ServerStream): Promise<void> {
  const { call } = stream;
  call.markHandlerRunning();
  try {
    await serve(stream);
    call.end();
  } catch (error) {
    const known = toGrpcErrorOrNull(error);
    call.fail(known ?? new GrpcError(STATUS.internal, describeError(error)));
    // A bug must end the process, not hide behind a failed call.
    if (known === null) setImmediate(() => throwError(error));
  } finally {
    stream.cancelDeadlineTimer();
  }
}

/** The stream through which a `ServerStreamHandler` reads a call's requests and sends its responses. */
export class ServerStream extends MessageStream implements CallHandler {
  readonly call: ServerCall;
  readonly #cancellation = new AbortController();
  readonly #deadlineTimer: { cancel(): void } | null;
  readonly #scheduler: FairScheduler;

  constructor(call: ServerCall, turns: FairScheduler) {
    super();
    this.#scheduler = turns;
    this.call = call;
    const { remainingMs } = call;
    this.#deadlineTimer =
      remainingMs === null ? null : turns.clock.setTimer(remainingMs, () => this.#onDeadlineExceeded());
  }

  /** Aborts when the client gives up, its deadline passes, or the connection is lost. */
  get signal(): AbortSignal {
    return this.#cancellation.signal;
  }

  override async *[Symbol.asyncIterator](): AsyncGenerator<Buffer> {
    for await (const message of super[Symbol.asyncIterator]()) {
      yield message;
      if (!this.#scheduler.canRunNow)
        await new Promise<void>((run) => this.#scheduler.add({ run }, this.call.connection));
      if (this.call.isOver) throw new GrpcError(STATUS.cancelled, "the call was cancelled");
    }
  }

  /** Resolves when `signal` has aborted. */
  whenAborted(): Promise<void> {
    return untilAborted(this.signal);
  }

  override onMessage(message: Buffer): void {
    if (!this.call.isOver && message.length <= CALL_OVERHEAD_BYTES) this.call.record.request ??= message;
    super.onMessage(message);
  }

  onClientHalfClosed(): void {
    this.endInbound("complete");
  }

  onCancelled(): void {
    this.endInbound(new GrpcError(STATUS.cancelled, "the call was cancelled"));
    this.#cancellation.abort();
  }

  cancelDeadlineTimer(): void {
    this.#deadlineTimer?.cancel();
  }

  #onDeadlineExceeded(): void {
    this.call.failWithDeadlineExceeded();
    this.onCancelled();
  }
}
