/**
 * Sends clients' reads and writes to the leader (leader-call.ts), and answers within the caller's deadline. Reads with
 * consistency LOCAL go to any server instead (local-reads.ts).
 *
 * Every attempt at one Put or PutMany carries the same ids (routerId, routerCall), so that the state machine applies it
 * once however often it is sent. If the last attempt has no answer, the reply is UNKNOWN_OUTCOME.
 */
import { RaftKvError } from "../base/errors.ts";
import { callTimeLimitFromNow, deadlineIn, type CallTimeLimit } from "../base/deadline.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import { ServerCall } from "../net/grpc/server/server-call.ts";
import { newRouterId } from "../routing/grpc-link.ts";
import { RetryIdAllocator, formatCallIds, FORWARDED_RETRY_IDS_HEADER } from "../routing/call-ids.ts";
import { validateRequestId } from "../engine/kv/commands/write-ids.ts";
import {
  checkPut,
  checkPutManyAndCountBytes,
  parseKey,
  type KeyValueSizeLimits,
} from "../net/wire/arguments.ts";
import type { Authenticator } from "../auth/identity.ts";
import { NO_CREDENTIALS } from "../net/credentials.ts";
import type { GetKey, KeyValue, PutManyArgs } from "../net/wire/wire.ts";
import {
  classifyGetReply,
  ATTEMPT_OUTCOME_UNKNOWN,
  ATTEMPT_HAD_NO_EFFECT,
  forwardedCallOutcome,
  classifyPutReply,
  type AttemptOutcome,
} from "../leader-proxy/attempt-outcome.ts";
import type { ClusterConnection } from "../leader-proxy/cluster-connection.ts";
import type { CurrentCluster } from "../leader-proxy/current-cluster.ts";
import {
  failedReply,
  OK_REPLY,
  refusedReply,
  type ReplyFromFrontend,
} from "../leader-proxy/frontend-reply.ts";
import {
  callLeader,
  errorReplyForUnservedCall,
  type CallResult,
  type SendToServerFunction,
} from "../leader-proxy/leader-call.ts";
import { SMALL_RESPONSE_BYTES } from "../api/etcd/kv/answer-size.ts";
import type { CallContext } from "../api/rpc-server.ts";
import type { KeyHandlers } from "../api/native/frontend-service.ts";
import { StreamedResponse, type ShouldBuffer } from "./streamed-response.ts";
import { DelayedCalls, shouldRetryRateLimited, type RateLimitedCall } from "./delayed-calls.ts";
import { SerializableReadBalancer } from "./local-reads.ts";
import { RPC } from "../net/methods.ts";
import type { RequestOf, ResponseOf } from "../net/rpc-client.ts";
import { hasDelayedByRateLimitHeader } from "../api/limits/delay-notice.ts";
import { RETRY_IDS_HEADER } from "../net/wire/client-call.ts";

export interface RouterLimits extends KeyValueSizeLimits {
  /** The limit on the total size of the keys and values of all in-flight calls. */
  readonly maxPendingBytes: number;
}

export interface RouterOptions {
  readonly currentCluster: CurrentCluster;
  readonly limits: RouterLimits;
  /** The timeout to use if the client has set no deadline. */
  readonly requestTimeoutMs: number;
}

/** The maximum number of in-flight calls. Further calls are rejected with OVERLOADED at once. */
export const MAX_IN_FLIGHT_CALLS = 10_000;

/**
 * The frontend prefers the leader even for a serializable read. If it finds no leader within this time, it sends the
 * read to any member.
 */
const LEADER_WAIT_MS_IF_SERIALIZABLE = 500;

/** How an etcd client's call is routed. A "localRead" may go to any member and return stale data. */
export type ForwardedCallKind = "write" | "writeWithoutIds" | "read" | "localRead";

export function isWrite(kind: ForwardedCallKind): boolean {
  return kind === "write" || kind === "writeWithoutIds";
}

/** The timeout of a login that has no deadline. It is long because a login may queue behind hundreds of password checks. */
const LOGIN_TIMEOUT_MS = 60_000;

/** The outcome when the client has cancelled. It counts as answered, so that the frontend does not assume a failed leader. */
const OUTCOME_WHEN_CLIENT_CANCELS: AttemptOutcome = { kind: "answered", reply: {} };

type Caller = Pick<ServerCall, "remainingMs" | "isOver" | "onCancelled" | "header" | "connection"> &
  RateLimitedCall;

/**
 * The flow-control window of a connection that is opened for one large response. It limits how much of that response
 * the frontend buffers.
 */
export const LARGE_RESPONSE_HTTP2_WINDOW_BYTES = 1024 * 1024;
/**
 * A large read gets its own connection to the member (answer-relay.ts). If no data arrives on that connection for this
 * long, the frontend sends a PING, and waits equally long for the reply.
 */
const LARGE_RESPONSE_PING_AFTER_IDLE_MS = 2000;

const LARGE_RESPONSE_CONNECTION_OPTIONS = {
  maxMessageBytes: Infinity,
  keepaliveIntervalMs: LARGE_RESPONSE_PING_AFTER_IDLE_MS,
  streamWindowBytes: LARGE_RESPONSE_HTTP2_WINDOW_BYTES,
};

/** Decides whether a member's response is buffered or streamed, and whether it uses a dedicated connection. */
export interface ResponseTransferPolicy {
  readonly shouldBuffer: ShouldBuffer;
  readonly usesDedicatedConnection: boolean;
}

export const BUFFER_WHOLE_RESPONSE: ResponseTransferPolicy = {
  shouldBuffer: () => true,
  usesDedicatedConnection: false,
};

/** A reply to a forwarded call. `arriving` is a response that is still streaming in, and must be read or cancelled. */
export type ForwardedCallReply = ReplyFromFrontend & { readonly arriving?: StreamedResponse };

interface CallToRoute {
  /** The approximate memory used by the call's keys and values. */
  readonly payloadBytes: number;
  readonly run: (cluster: ClusterConnection, budget: CallTimeLimit) => Promise<CallResult>;
}

interface NativeCallContext {
  readonly credentials: typeof NO_CREDENTIALS;
  readonly caller: CallContext | undefined;
  readonly payloadBytes: number;
}

/** The deduplication ids of a write, which stay the same across retries. */
type WireRetryIds = Pick<KeyValue, "routerId" | "routerCall" | "routerPending">;

/** Returns the FrontEnd service's handlers for Get, Put and PutMany. */
export function createGetAndPutHandlers(router: Router): KeyHandlers {
  return {
    Get: (request, call) => getWithinMemoryBudget(router, request, call),
    Put: (request, call) =>
      router.put(request, call.remainingMs, router.authenticator.forwardingCredentialsOf(call), call),
    PutMany: (request, call) =>
      router.putMany(request, call.remainingMs, router.authenticator.forwardingCredentialsOf(call), call),
  };
}

function streamingOutcome(arriving: StreamedResponse): AttemptOutcome {
  const reply: ForwardedCallReply = { ...OK_REPLY, arriving };
  return { kind: "answered", reply };
}

/**
 * Serves a Get. If the client's memory budget has no room for the value right now, the frontend discards the reply,
 * waits for room, and repeats the Get.
 */
async function getWithinMemoryBudget(
  router: Router,
  request: GetKey,
  call: CallContext,
): Promise<ReplyFromFrontend> {
  const tryGet = async (): Promise<ReplyFromFrontend | ServerCall> => {
    const reply = await router.get(
      request,
      call.remainingMs,
      router.authenticator.forwardingCredentialsOf(call),
      call,
    );
    const bytes = reply.value?.length ?? 0;
    if (bytes <= SMALL_RESPONSE_BYTES || !(call instanceof ServerCall)) return reply;
    return call.memory.reserveForProxiedResponse(bytes, request.key.length) ? reply : call;
  };
  const first = await tryGet();
  if (!(first instanceof ServerCall)) return first;
  await first.memory.waitForResponseMemory(0);
  const second = first.isOver ? first : await tryGet();
  return second instanceof ServerCall ? failedReply("UNAVAILABLE", "the call was cancelled") : second;
}

export class Router {
  readonly authenticator: Authenticator;
  readonly #options: RouterOptions;
  readonly #callIdAllocator = new RetryIdAllocator(newRouterId());
  readonly #serializableReadBalancer = new SerializableReadBalancer();
  readonly #callsDelayedByRateLimit: DelayedCalls;
  #inFlightCallCount = 0;
  #inFlightBytes = 0;
  #noLeaderFailureCount = 0;

  constructor(options: RouterOptions) {
    this.authenticator = options.currentCluster.authenticator;
    this.#options = options;
    this.#callsDelayedByRateLimit = new DelayedCalls(
      MAX_IN_FLIGHT_CALLS / 2,
      options.limits.maxPendingBytes / 2,
    );
  }

  /**
   * Sends a Put to the leader, and reports failures in the reply. `callerMs` is the time until the caller's deadline,
   * or null if it has none. The `credentials` are passed on, because the servers check the permissions.
   */
  async put(
    message: KeyValue,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
    caller?: CallContext,
  ): Promise<ReplyFromFrontend> {
    const { key, value, clientId, requestId } = message;
    try {
      checkPut(message, this.#options.limits);
    } catch (error) {
      if (error instanceof RaftKvError) return refusedReply(error);
      throw error;
    }
    const request = { key, value, clientId, requestId };
    const call = { credentials, caller, payloadBytes: key.length + value.length };
    return this.#write(call.payloadBytes, callerMs, (ids) =>
      this.#createNativeCallSender("Put", { ...request, ...ids }, call, classifyPutReply),
    );
  }

  /** Like `put`, but for a PutMany. The individual writes are validated only by the leader, which decodes them. */
  async putMany(
    message: PutManyArgs,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
    caller?: CallContext,
  ): Promise<ReplyFromFrontend> {
    const { writes, clientId, requestId } = message;
    let bytes: number;
    try {
      bytes = checkPutManyAndCountBytes(message, this.#options.limits);
    } catch (error) {
      if (error instanceof RaftKvError) return refusedReply(error);
      throw error;
    }
    const request = { writes, clientId, requestId };
    const call = { credentials, caller, payloadBytes: bytes };
    return this.#write(bytes, callerMs, (ids) =>
      this.#createNativeCallSender("PutMany", { ...request, ...ids }, call, classifyPutReply),
    );
  }

  /** Sends a Get. For a missing key the value is "" and `found` is false. See `put` for `callerMs` and `credentials`. */
  async get(
    message: GetKey,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
    caller?: CallContext,
  ): Promise<ReplyFromFrontend> {
    const { key, consistency } = message;
    try {
      parseKey(key, this.#options.limits);
      validateRequestId(message);
    } catch (error) {
      if (error instanceof RaftKvError) return refusedReply(error);
      throw error;
    }
    const request = { arg: key, consistency: consistency === "LOCAL" ? "LOCAL" : "LINEARIZABLE" } as const;
    const send = this.#createNativeCallSender(
      "Get",
      request,
      { credentials, caller, payloadBytes: key.length },
      classifyGetReply,
    );
    if (consistency !== "LOCAL") return this.#read(key.length, callerMs, send);
    const run: CallToRoute["run"] = (cluster, budget) =>
      this.#serializableReadBalancer.read(cluster, send, budget);
    return this.#runUnlessOverloaded(callerMs, { payloadBytes: key.length, run });
  }

  /**
   * Forwards an etcd client's call, unless the client has cancelled it. The reply has a buffered response in `value`, a
   * streamed one in `arriving`, or an error in `status`.
   */
  async forward(
    path: string,
    request: Buffer,
    caller: Caller,
    kind: ForwardedCallKind,
    buffering: ResponseTransferPolicy,
  ): Promise<ForwardedCallReply> {
    const message = frameMessage(request);
    const attempts: StreamedResponse[] = [];
    // If the client sent retry ids, forward them too. The member then deduplicates the write by the client's ids
    // instead of the frontend's.
    const clientIds = kind === "write" ? caller.header(RETRY_IDS_HEADER) : null;
    caller.onCancelled = () => {
      for (const { upstreamCall } of attempts) upstreamCall.cancel();
    };
    const sendWith =
      (metadata: Metadata): SendToServerFunction =>
      (client, timeoutMs, done) => {
        if (caller.isOver) return done(OUTCOME_WHEN_CLIENT_CANCELS);
        const options = {
          timeoutMs,
          metadata: this.#callsDelayedByRateLimit.withHeaderIfTooManyDelayed([
            ...metadata,
            ...(clientIds === null ? [] : [[RETRY_IDS_HEADER, clientIds] as const]),
            ...this.authenticator.forwardingCredentialsOf(caller)(client.address),
          ]),
        };
        const own = buffering.usesDedicatedConnection
          ? client.dialer.newClient(client.address, LARGE_RESPONSE_CONNECTION_OPTIONS)
          : null;
        const attempt = new StreamedResponse(
          own ?? client.grpc,
          path,
          options,
          buffering.shouldBuffer,
          (answer, end) => {
            if (caller.isOver) done(OUTCOME_WHEN_CLIENT_CANCELS);
            else if (answer instanceof StreamedResponse) done(streamingOutcome(answer));
            else done(forwardedCallOutcome(answer, end, isWrite(kind)));
          },
        );
        if (own !== null) attempt.onEnded = () => own.close();
        attempt.onRateLimitDelay = () => this.#callsDelayedByRateLimit.add(caller, request.length);
        attempts.push(attempt);
        attempt.upstreamCall.send(message, true);
      };
    const callerMs = caller.remainingMs ?? (path === RPC.Auth.Authenticate.path ? LOGIN_TIMEOUT_MS : null);
    let reply: ForwardedCallReply = await this.#route(kind, request.length, callerMs, sendWith);
    while (this.#callsDelayedByRateLimit.remove(caller) && shouldRetryRateLimited(caller, reply)) {
      // Clear the list before retrying, so that finished attempts do not accumulate.
      for (const { upstreamCall } of attempts.splice(0)) if (!upstreamCall.isOver) upstreamCall.cancel();
      reply = await this.#route(kind, request.length, caller.remainingMs, sendWith);
    }
    // Cancel abandoned attempts, whose responses would never be read.
    for (const attempt of attempts)
      if (attempt !== reply.arriving && !attempt.upstreamCall.isOver) attempt.upstreamCall.cancel();
    return reply;
  }

  /** Returns the number of calls that failed for lack of a leader, and resets that counter. */
  takeNoLeaderFailureCount(): number {
    const count = this.#noLeaderFailureCount;
    this.#noLeaderFailureCount = 0;
    return count;
  }

  /** Returns a function that makes one attempt at a Get, Put or PutMany of raft.proto. */
  #createNativeCallSender<M extends "Get" | "Put" | "PutMany">(
    method: M,
    request: RequestOf<"KeyValueStore", M>,
    { credentials, caller, payloadBytes }: NativeCallContext,
    outcomeOf: (result: ResponseOf<"KeyValueStore", M> | RaftKvError) => AttemptOutcome,
  ): SendToServerFunction {
    const delayed = this.#callsDelayedByRateLimit;
    return (client, timeoutMs, done) => {
      const settle = (result: Parameters<typeof outcomeOf>[0]): void => {
        if (caller instanceof ServerCall) delayed.remove(caller);
        done(outcomeOf(result));
      };
      client.send(
        method,
        request,
        timeoutMs,
        settle,
        delayed.withHeaderIfTooManyDelayed(credentials(client.address)),
        (headers) => {
          if (caller instanceof ServerCall && hasDelayedByRateLimitHeader(headers))
            delayed.add(caller, payloadBytes);
        },
      );
    };
  }

  #route(
    kind: ForwardedCallKind,
    bytes: number,
    callerMs: number | null,
    sendWith: (metadata: Metadata) => SendToServerFunction,
  ): Promise<ReplyFromFrontend> {
    if (kind === "read") return this.#read(bytes, callerMs, sendWith([]));
    if (kind === "localRead") return this.#readSerializable(bytes, callerMs, sendWith([]));
    if (kind === "writeWithoutIds") return this.#write(bytes, callerMs, () => sendWith([]));
    return this.#write(bytes, callerMs, ({ routerId, routerCall, routerPending }) => {
      return sendWith([
        [FORWARDED_RETRY_IDS_HEADER, formatCallIds({ routerId, routerCall, pending: routerPending })],
      ]);
    });
  }

  /** Sends a read to the leader. It has no side effects, so it is always safe to retry. */
  #read(bytes: number, callerMs: number | null, send: SendToServerFunction): Promise<ReplyFromFrontend> {
    const call = { send, outcomeIfAbandoned: ATTEMPT_HAD_NO_EFFECT, isSafeToRetry: true };
    return this.#runUnlessOverloaded(callerMs, {
      payloadBytes: bytes,
      run: (cluster, budget) => callLeader(cluster, call, budget),
    });
  }

  /** Sends a serializable read to the leader, whose state is the newest, or to any server if there is no leader. */
  #readSerializable(
    bytes: number,
    callerMs: number | null,
    send: SendToServerFunction,
  ): Promise<ReplyFromFrontend> {
    const sendOnce: SendToServerFunction = (client, timeoutMs, done) => {
      send(client, timeoutMs, (outcome) =>
        done(outcome.kind === "answered" ? outcome : ATTEMPT_OUTCOME_UNKNOWN),
      );
    };
    const call = { send: sendOnce, outcomeIfAbandoned: ATTEMPT_OUTCOME_UNKNOWN, isSafeToRetry: false };
    const run: CallToRoute["run"] = async (cluster, budget) => {
      const leader = await cluster.waitForLeader(
        Math.min(budget.deadline, deadlineIn(LEADER_WAIT_MS_IF_SERIALIZABLE)),
      );
      const result = leader === null ? null : await callLeader(cluster, call, budget);
      return result?.kind === "answered"
        ? result
        : this.#serializableReadBalancer.read(cluster, send, budget);
    };
    return this.#runUnlessOverloaded(callerMs, { payloadBytes: bytes, run });
  }

  #write(
    bytes: number,
    callerMs: number | null,
    sendWith: (ids: WireRetryIds) => SendToServerFunction,
  ): Promise<ReplyFromFrontend> {
    const run: CallToRoute["run"] = async (cluster, budget) => {
      const ids = this.#callIdAllocator.next();
      const send = sendWith({
        routerId: ids.routerId,
        routerCall: ids.routerCall,
        routerPending: ids.pending,
      });
      try {
        return await callLeader(
          cluster,
          { send, outcomeIfAbandoned: ATTEMPT_OUTCOME_UNKNOWN, isSafeToRetry: true },
          budget,
        );
      } finally {
        this.#callIdAllocator.markFinished(ids);
      }
    };
    return this.#runUnlessOverloaded(callerMs, { payloadBytes: bytes, run });
  }

  async #runUnlessOverloaded(
    callerMs: number | null,
    { payloadBytes, run }: CallToRoute,
  ): Promise<ReplyFromFrontend> {
    const { currentCluster, limits, requestTimeoutMs } = this.#options;
    const isFull = this.#inFlightCallCount > 0 && this.#inFlightBytes + payloadBytes > limits.maxPendingBytes;
    if (isFull || this.#inFlightCallCount >= MAX_IN_FLIGHT_CALLS) {
      return failedReply("OVERLOADED", "the frontend is overloaded: nothing was done, try again later");
    }
    this.#inFlightCallCount += 1;
    this.#inFlightBytes += payloadBytes;
    try {
      const budget = callTimeLimitFromNow(callerMs, requestTimeoutMs);
      const cluster = currentCluster.connection ?? (await currentCluster.waitForConnection(budget.deadline));
      if (cluster === null) return currentCluster.noClusterReply(budget.timeoutMs);
      const result = await run(cluster, budget);
      if (result.kind === "unserved" && result.isUnsent === true) this.#noLeaderFailureCount += 1;
      return result.kind === "answered" ? result.reply : errorReplyForUnservedCall(result);
    } finally {
      this.#inFlightCallCount -= 1;
      this.#inFlightBytes -= payloadBytes;
    }
  }
}
