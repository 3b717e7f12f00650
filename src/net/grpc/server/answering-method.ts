/**
 * Serves streams in which each request gets one response. These streams often carry only one request, and the general
 * `createStreamingMethod` has too much overhead for so short a stream.
 */
import { frameMessage } from "../message.ts";
import { MESSAGE_OVERHEAD_BYTES } from "../message-stream.ts";
import { type CallHandler, type GrpcMethodImplementation, type ServerCall } from "./server-call.ts";
import { GrpcError, STATUS } from "../status.ts";
import { toGrpcErrorOrNull } from "../call-errors.ts";
import type { Task, FairScheduler } from "./turn-queue.ts";
import { CALL_OVERHEAD_BYTES } from "./call-memory.ts";

/** How many messages of one stream are served at a time. */
const MAX_IN_FLIGHT_REQUESTS = 1000;

const CANCELLED = new GrpcError(STATUS.cancelled, "the call was cancelled");

/**
 * Handles one request, and resolves to its response. Rejecting with a GrpcError fails the call. Any other rejection is
 * a bug, and ends the process.
 */
export type RequestMessageHandler = (request: Buffer) => Promise<Buffer>;

/**
 * Returns a streaming method that handles each message as a separate request, and responds in request order. `begin` is
 * called once per stream, and returns the stream's message handler. Calling `fail` ends the stream as if that handler
 * had rejected.
 */
export function streamingMethodAnsweringInOrder(
  begin: (call: ServerCall, fail: (error: unknown) => void) => RequestMessageHandler,
  turns: FairScheduler,
): GrpcMethodImplementation {
  return (call) => new RequestResponseHandler(call, begin, turns);
}

class RequestResponseHandler implements CallHandler, Task {
  readonly #call: ServerCall;
  readonly #serveMessage: RequestMessageHandler;
  readonly #scheduler: FairScheduler;
  readonly #deadlineTimer: { cancel(): void } | null;
  /** The received requests, and how many of them have been started. */
  #receivedRequests: Buffer[] = [];
  #startedRequestCount = 0;
  /** One response slot for each request in flight, in request order. */
  readonly #pendingResponsesInRequestOrder: { response: Buffer | null }[] = [];
  #awaitsScheduler = false;
  #hasClientHalfClosed = false;

  constructor(
    call: ServerCall,
    begin: Parameters<typeof streamingMethodAnsweringInOrder>[0],
    turns: FairScheduler,
  ) {
    call.memory.holdForStreamingHandler(call.connection, true);
    this.#call = call;
    this.#scheduler = turns;
    const { remainingMs } = call;
    this.#deadlineTimer =
      remainingMs === null ? null : turns.clock.setTimer(remainingMs, () => this.#onDeadlineExceeded());
    call.markHandlerRunning();
    this.#serveMessage = begin(call, this.#fail);
  }

  onMessage(message: Buffer): void {
    const call = this.#call;
    if (call.isOver) return;
    if (message.length <= CALL_OVERHEAD_BYTES) call.record.request ??= message;
    call.chargeMemory(message.length + MESSAGE_OVERHEAD_BYTES);
    this.#receivedRequests.push(message);
    this.#startQueuedRequests(false);
  }

  onClientHalfClosed(): void {
    this.#hasClientHalfClosed = true;
    this.#startQueuedRequests(false);
  }

  onDrained(): void {
    this.#startQueuedRequests(false);
  }

  onCancelled(): void {
    this.#fail(CANCELLED);
  }

  run(): void {
    this.#awaitsScheduler = false;
    this.#startQueuedRequests(true);
  }

  /**
   * Starts queued requests as long as the client keeps reading responses. The receive window is reopened only after all
   * queued requests have started.
   */
  #startQueuedRequests(isOwnTurn: boolean): void {
    const call = this.#call;
    for (let hasTime = isOwnTurn; !call.isOver && !this.#awaitsScheduler; hasTime = false) {
      const request = this.#receivedRequests[this.#startedRequestCount];
      if (request === undefined) return this.#readMoreOrFinish();
      if (this.#pendingResponsesInRequestOrder.length >= MAX_IN_FLIGHT_REQUESTS || !call.isDrained) return;
      this.#awaitsScheduler = !hasTime && !this.#scheduler.canRunNow;
      if (this.#awaitsScheduler) this.#scheduler.add(this, call.connection);
      else this.#startRequest(request);
    }
  }

  #readMoreOrFinish(): void {
    if (this.#startedRequestCount > 0) this.#receivedRequests = [];
    this.#startedRequestCount = 0;
    if (!this.#hasClientHalfClosed) return this.#call.replenishWindow();
    if (this.#pendingResponsesInRequestOrder.length > 0) return;
    this.#deadlineTimer?.cancel();
    this.#call.end();
  }

  #startRequest(request: Buffer): void {
    const answer: { response: Buffer | null } = { response: null };
    this.#startedRequestCount += 1;
    this.#pendingResponsesInRequestOrder.push(answer);
    this.#serveMessage(request).then((response) => {
      answer.response = response;
      return this.#sendReadyResponses(request.length);
    }, this.#fail);
  }

  #sendReadyResponses(requestBytes: number): void {
    if (this.#call.isOver) return;
    this.#call.chargeMemory(-requestBytes - MESSAGE_OVERHEAD_BYTES);
    for (
      let next = this.#pendingResponsesInRequestOrder[0]?.response;
      next;
      next = this.#pendingResponsesInRequestOrder[0]?.response
    ) {
      this.#pendingResponsesInRequestOrder.shift();
      this.#call.send(frameMessage(next));
    }
    this.#startQueuedRequests(false);
  }

  #onDeadlineExceeded(): void {
    this.#call.failWithDeadlineExceeded();
    this.onCancelled();
  }

  readonly #fail = (error: unknown): void => {
    const known = toGrpcErrorOrNull(error);
    if (known === null) throw error;
    this.#deadlineTimer?.cancel();
    this.#call.fail(known);
  };
}
