/**
 * Relays blocking calls, such as Lock. If the leader fails, the next leader gets the same request. The client keeps its
 * position in the lock's queue, because the key that holds that position is named after the client's lease.
 */
import { bytesTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcError } from "../net/grpc/status.ts";
import { createStreamingMethod } from "../net/grpc/server/streaming-method.ts";
import { NO_LEASE } from "../engine/kv/key-version.ts";
import { RESPONSE_HEADER_FIELD } from "../engine/kv/txn/etcd-fields.ts";
import { encodeFields, fieldDecoder } from "../net/wire/etcd-codec.ts";
import { ANSWER_LOST_ERROR } from "../net/wire/etcd-errors.ts";
import { DEFAULT_LOCK_TTL_SECONDS } from "../api/etcd/locks/queue.ts";
import { isStateMachineError, shouldRetryForwardedCall } from "../leader-proxy/attempt-outcome.ts";
import { ignoreGrpcError, type LeaderStreamRelay } from "./leader-streams.ts";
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
  return createStreamingMethod(async (stream) => {
    for await (const message of stream) {
      const request = frameMessage((await prepare?.(message, stream.call)) ?? message);
      let last: Buffer | null = null;
      let attempts = 0;
      let isObserving = false;
      const { call } = stream;
      const countResumed = (): number => Number(isObserving);
      const relayed = leaders.relayToLeader(
        { call, signal: stream.signal, countResumed },
        path,
        async (upstream) => {
          attempts += 1;
          upstream.call.send(request, true);
          for await (const response of upstream) {
            // Drop a duplicate: after a failover, Observe starts by repeating the value that the client already has.
            const cursor = new MessageCursor(response);
            const content = cursor.seekToTag(RESPONSE_PAYLOAD_TAG) ? cursor.readBytes() : response;
            if (last?.equals(content) !== true) await stream.send(frameMessage(response));
            last = content;
            isObserving = prepare === undefined;
          }
        },
      );
      await relayed.catch((error: unknown) => {
        // An earlier attempt may have added the client to the lock's queue, so a rejected retry leaves the outcome
        // unknown.
        const isDoubtful = prepare !== undefined && attempts > 1;
        const isRefusal = error instanceof GrpcError && !shouldRetryForwardedCall(error);
        throw isDoubtful && isRefusal && !isStateMachineError(error) ? ANSWER_LOST_ERROR : error;
      });
      if (!stream.signal.aborted) return;
      // A leader removes a client's key from the lock's queue when it sees the call cancelled. This client cancelled
      // while there was no leader, so its key may remain. To get the key removed, repeat the call at the next leader
      // and cancel it.
      const signal = AbortSignal.timeout(LEAVE_LOCK_QUEUE_TIMEOUT_MS);
      leaders
        .relayToLeader({ call, signal }, path, (upstream) => upstream.send(request))
        .catch(ignoreGrpcError);
      return;
    }
  });
}
