/**
 * Relays a call that has one request and a finite stream of responses, such as RangeStream. If the member fails, another
 * member gets the request. The stream goes on if that member's responses begin with those that the client already has,
 * so the client always sees what one member has sent. Otherwise the stream fails with a status that invites a retry.
 */
import { crc32 } from "node:zlib";
import { frameMessage, sendMessage } from "../net/grpc/message.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import type { GrpcMethodImplementation } from "../net/grpc/server/server-call.ts";
import { createStreamingMethod, type ServerStream } from "../net/grpc/server/streaming-method.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { isDataLoss } from "../net/grpc/call-errors.ts";
import { ANSWER_LOST_ERROR } from "../net/wire/write-errors.ts";
import { RPC } from "../net/methods.ts";
import { isLastRangeChunk, STREAM_REVISION_HEADER } from "../api/etcd/kv/repeated-read.ts";
import { shouldRetryForwardedCall } from "../routing/calls/attempt-outcome.ts";
import type { LeaderStreamRelay } from "./leader-streams.ts";

export function relayRepeatedStream(leaders: LeaderStreamRelay, path: string): GrpcMethodImplementation {
  return createStreamingMethod(async (stream) => {
    for await (const request of stream) return relay(leaders, path, stream, frameMessage(request));
    throw new GrpcError(STATUS.internal, "no request message");
  });
}

async function relay(
  leaders: LeaderStreamRelay,
  path: string,
  stream: ServerStream,
  request: Buffer,
): Promise<void> {
  const { call, signal } = stream;
  let [sentCount, sentChecksum] = [0, 0];
  /** Asks the next member for the revision of the responses that were sent. */
  let revision: Metadata = [];
  await leaders.relayToAnyMember({ call, signal, moreMetadata: () => revision }, path, async (upstream) => {
    upstream.call.send(request, true);
    let [count, checksum] = [0, 0];
    let isComplete = false;
    try {
      for await (const response of upstream) {
        [count, checksum] = [count + 1, crc32(response, checksum)];
        if (count === sentCount && checksum !== sentChecksum) throw ANSWER_LOST_ERROR;
        if (count <= sentCount) continue;
        if (count === 1)
          revision = upstream.call.responseMetadata.filter(([name]) => name === STREAM_REVISION_HEADER);
        [sentCount, sentChecksum] = [count, checksum];
        sendMessage(call, response);
        isComplete = path === RPC.KV.RangeStream.path && isLastRangeChunk(response);
        await stream.waitUntilDrained();
      }
    } catch (error) {
      // Only the status is missing. Another member could not repeat the last response, whose header names the member.
      if (isComplete && error instanceof GrpcError) return;
      // A refusal such as "compacted" concerns the revision that the frontend has asked for, not the client's request.
      const isRefused = error instanceof GrpcError && !shouldRetryForwardedCall(error) && !isDataLoss(error);
      if (!isRefused || count >= sentCount) throw error;
      const { status, reason } = ANSWER_LOST_ERROR;
      throw new GrpcError(status, `cannot continue this stream: ${error.message}`, [], reason);
    }
    if (count < sentCount) throw ANSWER_LOST_ERROR;
  });
}
