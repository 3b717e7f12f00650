/**
 * Holds a call back from its handler until its rate limits allow it. A waiting call takes no event-loop time, and does
 * not count against the memory budget for active calls (net/grpc/README.md). A call that cannot wait any longer is
 * rejected. It has had no effect, because its handler never got the request.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { Authorizer } from "../../auth/rights.ts";
import { failedReply } from "../../routing/calls/frontend-reply.ts";
import type { RateLimitKind } from "../../engine/kv/limits.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { CallHandler, GrpcMethodImplementation, ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { grpcErrorWithReason, etcdError } from "../../net/wire/etcd-errors.ts";
import { notifyClientOfRateLimitDelay, TOO_MANY_DELAYED_CALLS_HEADER } from "./delay-notice.ts";
import { describeLimitTarget } from "./limit-tally.ts";
import type { RateReservation } from "./rate-reservation.ts";
import type { TokenBucketQueue } from "./rate-queue.ts";
import type { MemberRateLimiter } from "./rates.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import { type Decoder, cachingRequestDecoder, keysOfRequest, nativeMethodCodec } from "../calls/request.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { METHODS } from "../../net/methods.ts";
import type { AccessedKeys } from "../../net/requests/request-format.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { requestCostOf } from "./request-cost.ts";
import { reportsErrorsInReply } from "../calls/pipeline.ts";
import { CALL_OVERHEAD_BYTES } from "../../net/grpc/server/call-memory.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";

/**
 * The requests that wait for rate limits may take `MemoryShares.queueBytes`, and further calls are rejected. Leaving their
 * requests unread would save memory too, but would block the other calls on their connections.
 *
 * Each rate limit may queue this much even when that share is used up, so that a flood on one limit cannot starve the
 * others. The total is capped at twice the share.
 */
const GUARANTEED_QUEUE_BYTES_PER_LIMIT = 4 * 1024 * 1024;

/**
 * A call that still waits for a rate limit is rejected shortly before its deadline. The margin is a third of the call's
 * timeout, but at most this long.
 */
const MAX_EARLY_REJECTION_MARGIN_MS = 2000;

const RATE_UNIT_NAMES: Readonly<Record<RateLimitKind, string>> = {
  writesPerSecond: "writes",
  writeBytesPerSecond: "written bytes",
  readsPerSecond: "reads",
  readBytesPerSecond: "read bytes",
};

export interface RateGateDependencies {
  readonly rateLimiter: MemberRateLimiter;
  readonly machine: Pick<StateReader, "store">;
  readonly requestLimits: RequestLimits;
  readonly authorizer: Pick<Authorizer, "mayAccessKeys" | "userOf" | "historyVisibilityOf">;
  readonly clock: Clock;
}

export class RateGate {
  readonly dependencies: RateGateDependencies;
  /** The waiting calls and their total size. Only RateLimitedCall uses these fields. */
  readonly waitingCalls = new Set<RateLimitedCall>();
  queuedRequestBytes = 0;

  constructor(parts: RateGateDependencies) {
    this.dependencies = parts;
    declarePendingWork("calls that wait for a rate limit", () => this.waitingCalls.size);
    declarePendingWork("bytes that wait for a rate limit", () => this.queuedRequestBytes);
  }

  /**
   * Returns the method with rate limits applied. Requests are decoded on `turns`, the work queue of the port that
   * serves the method.
   */
  wrapWithRateLimits(
    path: string,
    method: GrpcMethodImplementation,
    turns: FairScheduler,
  ): GrpcMethodImplementation {
    const { rateLimiter, requestLimits } = this.dependencies;
    const rpc = METHODS.get(path);
    if (rpc?.format.keys === undefined || rpc.isExemptFromRateLimits) return method;
    const route = { gate: this, rpc, decode: cachingRequestDecoder(rpc, requestLimits), scheduler: turns };
    return (call) =>
      rateLimiter.hasNoLimits ? method(call) : new RateLimitedCall(route, call, method(call));
  }

  /** Fails the waiting calls with "server stopped", so that their clients retry at another member. */
  stop(): void {
    for (const call of this.waitingCalls) call.refuse(etcdError("server stopped"));
  }
}

interface RateLimitedMethod {
  readonly gate: RateGate;
  readonly rpc: MethodDeclaration;
  readonly decode: Decoder<unknown>;
  readonly scheduler: FairScheduler;
}

class RateLimitedCall implements CallHandler {
  readonly #method: RateLimitedMethod;
  readonly #call: ServerCall;
  readonly #handler: CallHandler;
  /** The request, held until it is passed to the handler. */
  #heldRequest: Buffer | null = null;

  #isAdmitted = false;
  #isHalfClosed = false;
  #reservation: RateReservation | null = null;
  #deadlineTimer: Timer | null = null;

  constructor(route: RateLimitedMethod, call: ServerCall, handler: CallHandler) {
    this.#method = route;
    this.#call = call;
    this.#handler = handler;
  }

  get isUnary(): boolean {
    return this.#handler.isUnary === true;
  }

  onMessage(message: Buffer): void {
    if (this.#isAdmitted) return this.#handler.onMessage(message);
    if (this.#heldRequest !== null) throw new GrpcError(STATUS.internal, "more than one request message");
    const call = this.#call;
    const { scheduler } = this.#method;
    this.#heldRequest = message;
    call.chargeMemory(message.length);
    // Open the flow-control window, which some clients need even to send END_STREAM.
    call.replenishWindow();
    if (scheduler.canRunNow) this.run();
    else scheduler.add(this, call.connection);
  }

  onClientHalfClosed(): void {
    this.#isHalfClosed = true;
    if (this.#heldRequest === null) this.#handler.onClientHalfClosed();
  }

  onCancelled(): void {
    if (!this.#isAdmitted) {
      this.#reservation?.cancelAndRefund();
      this.#takeHeldRequest();
    }
    this.#handler.onCancelled();
  }

  onDrained(): void {
    this.#handler.onDrained();
  }

  /**
   * Finds the rate limits that apply to the request. Then passes the call to its handler, or queues it if a limit is
   * exceeded.
   */
  run(): void {
    const request = this.#heldRequest;
    if (request === null || this.#call.isOver) return this.onCancelled();
    const { gate, rpc, decode } = this.#method;
    const keys = keysOfRequest(rpc, decode, this.#call, request);
    if (keys === null) return this.#passToHandler();
    const reservation = this.#createReservation(keys, () =>
      gate.dependencies.authorizer.mayAccessKeys(this.#call, keys),
    );
    if (reservation === "denied") this.#chargeIfServed(keys);
    else this.#reservation = reservation;
    if (this.#reservation?.acquireOrEnqueue(() => this.#passToHandler()) === false)
      this.#waitForRateLimit(request, this.#reservation);
    else this.#passToHandler();
  }

  refuse(error: GrpcError): void {
    const { rpc } = this.#method;
    const code = error.status === STATUS.unavailable ? "UNAVAILABLE" : "OVERLOADED";
    const reply = reportsErrorsInReply(rpc)
      ? nativeMethodCodec(rpc)?.responseSerialize(failedReply(code, error.message))
      : undefined;
    const call = this.#call;
    if (!call.isOver) call.record.request = this.#heldRequest;
    if (reply === undefined) call.fail(error);
    else {
      call.record.replyError = code;
      call.reply(reply);
    }
    this.onCancelled();
  }

  /**
   * Returns a reservation with the call's cost under each rate limit. Returns null if no limit applies, and "denied"
   * if the handler will probably reject the call. A stranger must not be able to use up a rate.
   */
  #createReservation(keys: AccessedKeys, isPermitted: () => boolean): RateReservation | "denied" | null {
    const call = this.#call;
    const { rateLimiter, authorizer, machine } = this.#method.gate.dependencies;
    const reservationWithin = (visible: readonly KeyRange[] | null): RateReservation | null =>
      rateLimiter.createReservation(requestCostOf(keys, machine.store, visible), () =>
        authorizer.userOf(call),
      );
    try {
      if (!isPermitted()) return "denied";
      const reservation = reservationWithin(null);
      if (reservation === null) return null;
      if (!keys.omitsUnreadableKeys || keys.operation?.kind !== "range") return reservation;
      return reservationWithin(authorizer.historyVisibilityOf(call, keys.operation.range).readableRanges);
    } catch (error) {
      if (error instanceof GrpcError) return "denied";
      throw error;
    }
  }

  /** A call that seemed to be denied can still be served, if its token or a permission becomes valid meanwhile. */
  #chargeIfServed(keys: AccessedKeys): void {
    const call = this.#call;
    const { onEnded, record } = call;
    call.onEnded = (status) => {
      const isServed = status === STATUS.ok && record.replyError === null;
      const reservation = isServed ? this.#createReservation(keys, () => true) : null;
      if (reservation !== null && reservation !== "denied") {
        reservation.chargeServedCall(record.sentBytes);
        record.onBytesSent = (bytes) => reservation.chargeResponseBytes(bytes);
      }
      onEnded?.(status);
    };
  }

  #waitForRateLimit(request: Buffer, reservation: RateReservation): void {
    const call = this.#call;
    const { gate } = this.#method;
    const bytes = gate.queuedRequestBytes + CALL_OVERHEAD_BYTES + request.length;
    const { queueBytes } = memoryShares.get();
    const isCrowded = bytes > queueBytes || call.header(TOO_MANY_DELAYED_CALLS_HEADER) !== null;
    const hasUsedReserve =
      (reservation.currentWaitQueueLength - 1) * (CALL_OVERHEAD_BYTES + request.length) >
      GUARANTEED_QUEUE_BYTES_PER_LIMIT;
    if (isCrowded && (hasUsedReserve || bytes > 2 * queueBytes)) {
      reservation.warnThatQueueIsFull();
      return this.#rejectAsRateLimited("has too many waiting calls");
    }
    gate.waitingCalls.add(this);
    call.record.rateLimitedPeriod = { beganMs: gate.dependencies.clock.nowMs(), endedMs: null };
    // Drop the decoded request while the call waits, because the memory budget does not cover it.
    call.record.decodedRequest = null;
    // The request points into a socket buffer. If it fills less than half of that buffer, copy it so that the buffer
    // can be freed.
    if (request.buffer.byteLength > 2 * request.length) this.#heldRequest = Buffer.from(request);
    gate.queuedRequestBytes = bytes;
    call.chargeMemory(-request.length);
    call.memory.releaseRequestMemory();
    notifyClientOfRateLimitDelay(call);
    const { remainingMs } = call;
    if (remainingMs === null) return;
    // Reject the call well before its deadline. The error needs time to reach the client, and a call that is admitted
    // at the last moment needs time to run. Calls that arrive in a burst need even more: they have used up part of their
    // timeout before they get here, and thousands of rejections must be sent together.
    const marginMs = Math.min(MAX_EARLY_REJECTION_MARGIN_MS, remainingMs / 3);
    this.#deadlineTimer = gate.dependencies.clock.setTimer(remainingMs - marginMs, () =>
      this.#rejectAsRateLimited("has delayed the call until its deadline"),
    );
  }

  #rejectAsRateLimited(why: string): void {
    const queue = this.#reservation?.currentWaitQueue ?? null;
    if (queue !== null) this.refuse(rateLimitError(queue, why));
  }

  #passToHandler(): void {
    const call = this.#call;
    const reservation = this.#reservation;
    const request = this.#takeHeldRequest();
    if (request === null || call.isOver) return this.onCancelled();
    this.#isAdmitted = true;
    if (reservation !== null) {
      if (call.record.rateLimitedPeriod !== null)
        call.record.rateLimitedPeriod.endedMs = this.#method.gate.dependencies.clock.nowMs();
      const { onEnded } = call;
      call.record.onBytesSent = (bytes) => reservation.chargeResponseBytes(bytes);
      call.onEnded = (status) => {
        reservation.finish();
        onEnded?.(status);
      };
    }
    try {
      this.#handler.onMessage(request);
      if (this.#isHalfClosed) this.#handler.onClientHalfClosed();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      call.fail(error);
      this.#handler.onCancelled();
    }
  }

  #takeHeldRequest(): Buffer | null {
    const request = this.#heldRequest;
    if (request === null) return null;
    const { gate } = this.#method;
    this.#heldRequest = null;
    this.#deadlineTimer?.cancel();
    if (gate.waitingCalls.delete(this)) gate.queuedRequestBytes -= CALL_OVERHEAD_BYTES + request.length;
    else this.#call.chargeMemory(-request.length);
    return request;
  }
}

function rateLimitError({ limit, limitKind }: TokenBucketQueue, why: string): GrpcError {
  const what = `${limit[limitKind]} ${RATE_UNIT_NAMES[limitKind]} per second for ${describeLimitTarget(limit)}`;
  const text = `the limit of ${what} ${why}: nothing was written or read`;
  return grpcErrorWithReason("overloaded", STATUS.resourceExhausted, `etcdserver: ${text}`);
}
