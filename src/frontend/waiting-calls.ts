/**
 * Relays blocking calls, such as Lock. If the leader fails, the next leader gets the same request. The client keeps its
 * position in the lock's queue, because the key that holds that position is named after the client's lease.
 */
import { bytesTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { createStreamingMethod, type ServerStream } from "../net/grpc/server/streaming-method.ts";
import { NO_LEASE } from "../engine/kv/key-version.ts";
import { RESPONSE_HEADER_FIELD } from "../engine/kv/txn/etcd-fields.ts";
import { encodeFields, fieldDecoder } from "../net/wire/etcd-codec.ts";
import { ANSWER_LOST_ERROR } from "../net/wire/write-errors.ts";
import { DEFAULT_LOCK_TTL_SECONDS, LEAVES_QUEUE_HEADER } from "../api/etcd/locks/queue.ts";
import { isVerdict, shouldRetryForwardedCall } from "../routing/calls/attempt-outcome.ts";
import { ignoreGrpcError, type LeaderStreamRelay } from "./leader-streams.ts";
import { waitForSignOfLife } from "../api/etcd/locks/rejoining.ts";
import { reasonOf } from "../net/wire/error-codes.ts";
import type { UpstreamStream } from "./upstream.ts";
import { decodeWithinLimits } from "../net/requests/request-cursor.ts";

/** Sends a LeaseGrantRequest. */
export type LeaseGrantSender = (request: Buffer, call: ServerCall) => Promise<Buffer>;

/** How long to wait for a leader that can remove a cancelled client from the lock queue. */
const LEAVE_LOCK_QUEUE_TIMEOUT_MS = 60_000;
/** The tag of the payload field, which follows the header in Lock, Campaign and Observe responses. */
const RESPONSE_PAYLOAD_TAG = bytesTag(RESPONSE_HEADER_FIELD + 1);

/** Reads the lease id of a LockRequest. It also works for a CampaignRequest, whose lease has the same field number. */
const decodeLeaseId = fieldDecoder("LockRequest", "lease");

/**
 * Relays Lock or Campaign. If the request has no lease, the frontend grants one first. Otherwise the server would grant
 * a new lease on each retry.
 */
export function relayLockOrCampaign(
  leaders: LeaderStreamRelay,
  path: string,
  grant: LeaseGrantSender,
): GrpcMethodImplementation {
  return relayBlockingCall(leaders, path, async (request, call) => {
    if (decodeWithinLimits(request, decodeLeaseId) !== NO_LEASE) return request;
    const granted = await grant(encodeFields("LeaseGrantRequest", { TTL: DEFAULT_LOCK_TTL_SECONDS }), call);
    const lease = decodeWithinLimits(granted, fieldDecoder("LeaseGrantResponse", "ID"));
    return Buffer.concat([request, encodeFields("LockRequest", { lease })]);
  });
}

/**
 * Relays a blocking call, and repeats its request at each new leader.
 *
 * `prepare` can modify the request once, before the first attempt. Only Lock and Campaign pass `prepare`, and both
 * write a key. So a call with `prepare` is treated as a write, whose outcome can be unknown after a retry.
 */
export function relayBlockingCall(
  leaders: LeaderStreamRelay,
  path: string,
  prepare?: (request: Buffer, call: ServerCall) => Promise<Buffer>,
): GrpcMethodImplementation {
  const isWrite = prepare !== undefined;
  return createStreamingMethod(async (stream) => {
    for await (const message of stream) {
      const request = frameMessage((await prepare?.(message, stream.call)) ?? message);
      return new BlockingCall(leaders, path, stream, request, isWrite).relay();
    }
  });
}

class BlockingCall {
  readonly #leaders: LeaderStreamRelay;
  readonly #path: string;
  readonly #stream: ServerStream;
  readonly #request: Buffer;
  readonly #isWrite: boolean;
  readonly #receivedAtMs = performance.now();
  #attempts = 0;
  /** Whether a member has authorized the call. Later attempts then need no valid token. */
  #isAccepted = false;
  /** Whether the latest attempt has found its key removed. */
  #isKeyRemoved = false;
  #lastContent: Buffer | null = null;

  constructor(
    leaders: LeaderStreamRelay,
    path: string,
    stream: ServerStream,
    request: Buffer,
    isWrite: boolean,
  ) {
    this.#leaders = leaders;
    this.#path = path;
    this.#stream = stream;
    this.#request = request;
    this.#isWrite = isWrite;
  }

  async relay(): Promise<void> {
    const { call, signal } = this.#stream;
    for (;;) {
      await this.#relayToLeaders();
      if (!this.#isKeyRemoved) return;
      await waitForSignOfLife({ call, signal, ageMs: () => performance.now() - this.#receivedAtMs });
      if (signal.aborted) return;
    }
  }

  async #relayToLeaders(): Promise<void> {
    const { call, signal } = this.#stream;
    const downstream = { call, signal, countResumed: this.#countResumed };
    const relayed = this.#leaders.relayToLeader(downstream, this.#path, (upstream) =>
      this.#attempt(upstream),
    );
    await relayed.catch((error: unknown) => {
      if (!this.#isWrite || !(error instanceof GrpcError)) throw error;
      if (error.status === STATUS.unavailable) this.#leaveQueueAtNextLeader();
      else if (signal.aborted) void this.#leaveQueueIfLeaderFails();
      // An earlier attempt may have added the client to the lock's queue, so a rejected retry leaves the outcome
      // unknown.
      const isRefusal = !shouldRetryForwardedCall(error) && !isVerdict(error);
      throw this.#attempts > 1 && isRefusal ? ANSWER_LOST_ERROR : error;
    });
    if (this.#isWrite && signal.aborted) this.#leaveQueueAtNextLeader();
  }

  readonly #countResumed = (): number => Number(this.#isAccepted);

  async #attempt(upstream: UpstreamStream): Promise<void> {
    this.#attempts += 1;
    this.#isKeyRemoved = false;
    upstream.onResponseHeaders = () => (this.#isAccepted = true);
    upstream.call.send(this.#request, true);
    try {
      for await (const response of upstream) await this.#sendUnlessRepeated(response);
    } catch (error) {
      this.#isKeyRemoved = error instanceof GrpcError && reasonOf(error) === "lockKeyRemoved";
      if (!this.#isKeyRemoved) throw error;
    }
  }

  /** After a failover, Observe starts by repeating the value that the client already has. */
  async #sendUnlessRepeated(response: Buffer): Promise<void> {
    const cursor = new MessageCursor(response);
    const content = cursor.seekToTag(RESPONSE_PAYLOAD_TAG) ? cursor.readBytes() : response;
    if (this.#lastContent?.equals(content) !== true) await this.#stream.send(frameMessage(response));
    this.#lastContent = content;
  }

  /** The leader that got the cancellation may fail before it has removed the key. */
  async #leaveQueueIfLeaderFails(): Promise<void> {
    if (!(await this.#leaders.outlastsCancellation())) this.#leaveQueueAtNextLeader();
  }

  /**
   * A leader removes a client's key from the lock's queue when it sees the call cancelled. This call has ended while
   * there was no leader, so its key may remain. To get the key removed, repeat the call at the next leader and cancel it.
   */
  #leaveQueueAtNextLeader(): void {
    if (this.#attempts === 0 || this.#isKeyRemoved) return;
    const signal = AbortSignal.timeout(LEAVE_LOCK_QUEUE_TIMEOUT_MS);
    const downstream = {
      call: this.#stream.call,
      signal,
      countResumed: this.#countResumed,
      moreMetadata: () => [[LEAVES_QUEUE_HEADER, "1"]] as const,
      outlastsLeaderLoss: true,
    };
    this.#leaders
      .relayToLeader(downstream, this.#path, (upstream) => upstream.send(this.#request))
      .catch(ignoreGrpcError);
  }
}
