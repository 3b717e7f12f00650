/**
 * Forwards the bytes of a client's unary call to the leader (leader-call.ts). Every attempt at one write carries the
 * same retry ids, so that the state machine applies it once however often it is sent.
 */
import { callTimeLimitFromNow, type CallTimeLimit, type Deadline } from "../base/deadline.ts";
import type { RetryIds } from "../engine/kv/commands/command.ts";
import type { CallEnd } from "../net/grpc/client/client-call.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import type { ResponseSizeEstimator } from "../net/grpc/server/unary-method.ts";
import { newRouterId } from "../routing/writes/grpc-link.ts";
import {
  RetryIdAllocator,
  formatCallIds,
  FORWARDED_RETRY_IDS_HEADER,
  RELAY_HEADER,
} from "../routing/writes/call-ids.ts";
import type { KeyValueSizeLimits } from "../net/wire/arguments.ts";
import { ATTEMPT_HAD_NO_EFFECT, type AttemptOutcome } from "../routing/calls/attempt-outcome.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";
import { failedReply, type ReplyFromFrontend } from "../routing/calls/frontend-reply.ts";
import {
  callLeader,
  errorReplyForUnservedCall,
  type LeaderCall,
  type LeaderCallKind,
} from "../routing/calls/leader-call.ts";
import type { MemberRpcClient } from "../routing/calls/server-clients.ts";
import { requiresLeader } from "../api/etcd/leader-requirement.ts";
import { StreamedResponse, type ResponseTransferPolicy } from "./streamed-response.ts";
import { DelayedCalls, shouldRetryRateLimited } from "./delayed-calls.ts";
import { RETRY_IDS_HEADER } from "../net/wire/client-call.ts";
import { withClientVersionOf } from "../api/metrics/client-versions.ts";

export interface RouterOptions {
  readonly currentCluster: CurrentCluster;
  /** `maxPendingBytes` limits the total size of the requests in flight. */
  readonly limits: KeyValueSizeLimits & { readonly maxPendingBytes: number };
  /** The timeout to use if the client has set no deadline. */
  readonly requestTimeoutMs: number;
}

/** The maximum number of in-flight calls. Further calls are rejected with OVERLOADED at once. */
export const MAX_IN_FLIGHT_CALLS = 10_000;

/** What the calls of one method have in common. */
export interface UnaryRoute {
  /** The method to call at the member. */
  readonly path: string;
  /** Whether the client learns of a failure from a reply message, which must arrive before its deadline. */
  readonly reportsErrorsInReply: boolean;
  /** Replaces `requestTimeoutMs`. */
  readonly defaultTimeoutMs?: number | undefined;
  readonly classify: (answer: Buffer | null, end: CallEnd, address: string) => AttemptOutcome;
  /** Returns the request with the retry ids, if the method has fields for them. */
  readonly withRetryIds?: (request: Buffer, ids: RetryIds) => Buffer;
  /** Returns 0 if the response to a request is small for certain. Without it, all responses are. */
  readonly estimateResponseBytes?: ResponseSizeEstimator | null;
  readonly metadataFor?: ((call: ServerCall) => Metadata) | undefined;
}

/** One call of a client. */
export interface RoutedCall {
  readonly route: UnaryRoute;
  readonly kind: LeaderCallKind;
  readonly call: ServerCall;
  readonly request: Buffer;
}

/**
 * A served call has its response in `value`, or in `arriving` if that is still streaming in, and must be read or
 * cancelled. Otherwise the reply says why the call has failed.
 */
export type ForwardedCallReply = ReplyFromFrontend & {
  readonly arriving?: StreamedResponse;
  readonly lacksLeader?: boolean | undefined;
};

export class Router {
  readonly options: RouterOptions;
  readonly delayedCalls: DelayedCalls;
  /** How many calls have failed for lack of a leader, and are not reported yet (unsent-calls.ts). */
  noLeaderFailureCount = 0;
  readonly #callIdAllocator = new RetryIdAllocator(newRouterId());
  #inFlightCallCount = 0;
  #inFlightBytes = 0;

  constructor(options: RouterOptions) {
    this.options = options;
    this.delayedCalls = new DelayedCalls(MAX_IN_FLIGHT_CALLS / 2, options.limits.maxPendingBytes / 2);
  }

  async forward(routed: RoutedCall, transfer: ResponseTransferPolicy): Promise<ForwardedCallReply> {
    const { currentCluster, limits } = this.options;
    const { call, request } = routed;
    const isFull =
      this.#inFlightCallCount > 0 && this.#inFlightBytes + request.length > limits.maxPendingBytes;
    if (isFull || this.#inFlightCallCount >= MAX_IN_FLIGHT_CALLS)
      return failedReply("OVERLOADED", "the frontend is overloaded: nothing was done, try again later");
    this.#inFlightCallCount += 1;
    this.#inFlightBytes += request.length;
    const ids = routed.kind === "write" ? this.#callIdAllocator.next() : null;
    const attempts = new Attempts(this, routed, ids, transfer);
    const cluster =
      currentCluster.connection ?? (await currentCluster.waitForConnection(attempts.deadlineWithoutEffect));
    const result = cluster === null ? null : await callLeader(cluster, attempts, attempts.budget);
    if (ids !== null) this.#callIdAllocator.markFinished(ids);
    this.#inFlightCallCount -= 1;
    this.#inFlightBytes -= request.length;
    const wasDelayed = this.delayedCalls.remove(call);
    if (result === null) return currentCluster.noClusterReply(attempts.budget.timeoutMs);
    if (result.kind === "answered")
      return wasDelayed && shouldRetryRateLimited(call, result.reply)
        ? this.forward(routed, transfer)
        : result.reply;
    attempts.cancel();
    if (result.lacksLeader) this.noLeaderFailureCount += 1;
    return { ...errorReplyForUnservedCall(result), lacksLeader: result.lacksLeader };
  }
}

/** A call outlasts its client's deadline by this much, so that the client sees its timeout and not another error. */
const TIMER_TOLERANCE_MS = 10;

/** The attempts at one call. Only the latest one is in flight. */
class Attempts implements LeaderCall {
  readonly kind: LeaderCallKind;
  readonly needsLeader: boolean;
  readonly budget: CallTimeLimit;
  readonly deadlineWithoutEffect: Deadline;
  readonly #router: Router;
  readonly #routed: RoutedCall;
  readonly #ids: RetryIds | null;
  readonly #transfer: ResponseTransferPolicy;
  #latest: StreamedResponse | null = null;

  constructor(router: Router, routed: RoutedCall, ids: RetryIds | null, transfer: ResponseTransferPolicy) {
    const { route, kind, call } = routed;
    this.#router = router;
    this.#routed = routed;
    this.#ids = ids;
    this.#transfer = transfer;
    this.kind = kind;
    this.needsLeader = !route.reportsErrorsInReply && requiresLeader(call);
    const callerMs = call.remainingMs;
    const early = callTimeLimitFromNow(callerMs, route.defaultTimeoutMs ?? router.options.requestTimeoutMs);
    // etcd's clients get all their time, unless an earlier error can tell them more than their own timeout would.
    const moreMs = callerMs === null || route.reportsErrorsInReply ? 0 : early.marginMs + TIMER_TOLERANCE_MS;
    this.budget = { timeoutMs: early.timeoutMs + moreMs, deadline: early.deadline + moreMs };
    this.deadlineWithoutEffect = kind === "write" || this.needsLeader ? early.deadline : this.budget.deadline;
    call.onCancelled = () => this.cancel();
  }

  get isCancelled(): boolean {
    return this.#routed.call.isOver;
  }

  send(client: MemberRpcClient, timeoutMs: number, done: (outcome: AttemptOutcome) => void): void {
    const { route, call, request } = this.#routed;
    if (call.isOver) return done(ATTEMPT_HAD_NO_EFFECT);
    this.cancel();
    const options = { timeoutMs, metadata: this.#metadataFor(client) };
    const attempt = new StreamedResponse(client, route.path, options, this.#transfer, (answer, end) => {
      if (answer instanceof StreamedResponse)
        done({ kind: "answered", reply: { code: "OK", arriving: answer } as ForwardedCallReply });
      else done(route.classify(answer, end, client.address));
    });
    attempt.onRateLimitDelay = () => this.#router.delayedCalls.add(call, request.length);
    this.#latest = attempt;
    attempt.upstreamCall.send(
      frameMessage((this.#ids && route.withRetryIds?.(request, this.#ids)) ?? request),
      true,
    );
  }

  cancel(): void {
    this.#latest?.upstreamCall.cancel();
  }

  #metadataFor({ address }: MemberRpcClient): Metadata {
    const { route, call } = this.#routed;
    const { options, delayedCalls } = this.#router;
    const metadata = [...options.currentCluster.authenticator.forwardingCredentialsOf(call)(address)];
    if (this.#ids !== null) {
      // If the client has sent retry ids, the member recognises the write by them.
      const clientIds = call.header(RETRY_IDS_HEADER);
      metadata.push(
        clientIds === null
          ? [FORWARDED_RETRY_IDS_HEADER, formatCallIds(this.#ids)]
          : [RETRY_IDS_HEADER, clientIds],
      );
      if (options.currentCluster.connection?.leader?.isRelay) metadata.push([RELAY_HEADER, "1"]);
    }
    if (route.metadataFor !== undefined) metadata.push(...route.metadataFor(call));
    return delayedCalls.withHeaderIfTooManyDelayed(withClientVersionOf(call, metadata));
  }
}
