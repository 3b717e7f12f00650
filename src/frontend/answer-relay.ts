/**
 * Relays a member's response to a client within the client's memory budget (net/grpc/gate.ts).
 * The response's first bytes give its size, which decides how it is relayed:
 *
 *   up to 4 MiB   The response is buffered, so the call can be retried if the member fails.
 *   larger        It is streamed. If the member fails, a Range or read-only Txn resumes at the next leader,
 *                 and a write fails. Other reads cannot resume, so for them streaming starts only above 64 MiB.
 *
 * A frontend with little memory streams sooner (`MemoryShares.queueBytes`).
 *
 * All clients share one connection to a member. A response that waited there for a slow client would delay the other
 * clients. So a read that exceeds its client's budget is cancelled, and retried when memory is free. A read whose
 * response must be streamed is retried on a dedicated connection.
 *
 * A write cannot be cancelled and repeated, because members keep few responses for retries. If its client's last such
 * write had a large response, it waits for a slot before it is forwarded. A large response can also come unexpectedly. So
 * writes that may have one share a second connection, whose window is narrow. A response is streamed through that window
 * until it gets a slot. It must not stand still, because the member ends calls that are not read.
 *
 * Example: the leader fails after 6 MiB of a 10 MiB Range at revision 80. The frontend asks the next leader for
 * revision 80, checks that the first 6 MiB have the same checksum, and sends the remaining 4 MiB.
 */
import { crc32 } from "node:zlib";
import { bytesTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { RESPONSE_HEADER_FIELD } from "../engine/kv/txn/etcd-fields.ts";
import { lengthPrefixOf } from "../net/grpc/message.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcError } from "../net/grpc/status.ts";
import { isDataLoss } from "../net/grpc/call-errors.ts";
import { ANSWER_LOST_ERROR } from "../net/wire/write-errors.ts";
import { SMALL_RESPONSE_BYTES } from "../api/etcd/kv/answer-size.ts";
import { revisionInResponseHeader } from "../api/etcd/header.ts";
import { isReadOnlyTxn, REVISION_REWRITERS_BY_RPC_PATH } from "../api/etcd/kv/repeated-read.ts";
import { RPC } from "../net/methods.ts";
import { NARROW_WINDOW_BYTES } from "../net/rpc-client.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import { failedReply } from "../routing/calls/frontend-reply.ts";
import { ignoreGrpcError } from "./leader-streams.ts";
import { LARGE_RESPONSE_HTTP2_WINDOW_BYTES, type StreamedResponse } from "./streamed-response.ts";
import type { ForwardedCallReply, RoutedCall, Router } from "./router.ts";
import { memoryShares } from "../base/process/memory-shares.ts";

const MAX_BUFFERED_BYTES = 4 * 1024 * 1024;

/** The size of the slot that a client's next write takes in advance, if its response may be large. */
const expectedBytesByConnection = new WeakMap<ByteStream, number>();
/** The next response may be a little larger than the last one. */
const EXPECTED_GROWTH = 1.125;

/** How many times one response may be resumed from another member. */
const MAX_RESUMES_PER_RESPONSE = 5;

/**
 * Forwards the request, and relays the response to the client. If there is none, `answerOtherwise` must end the call. Any
 * error other than GrpcError is a bug, and ends the process.
 */
export async function relayAnswer(
  router: Router,
  routed: RoutedCall,
  answerOtherwise: (reply: ForwardedCallReply) => void,
): Promise<void> {
  const { call } = routed;
  const reply = await (isReadOnly(routed) ? forwardRead(router, routed) : forwardWrite(router, routed));
  const { value, arriving } = reply;
  if (value !== undefined) return call.reply(value);
  if (arriving === undefined) return answerOtherwise(reply);
  try {
    await streamResponseToClient(router, routed, arriving);
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
    if (isDataLoss(error)) call.abortMidMessage(error, isReadOnly(routed));
    return call.fail(error);
  }
  call.end();
}

async function forwardRead(router: Router, routed: RoutedCall): Promise<ForwardedCallReply> {
  const { call, request } = routed;
  const shouldBuffer = (bytes: number): boolean =>
    bytes <= SMALL_RESPONSE_BYTES ||
    (isBuffered(routed, bytes) && call.memory.reserveForProxiedResponse(bytes, request.length));
  for (let connection: "shared" | "dedicated" = "shared"; ;) {
    const reply: ForwardedCallReply = await router.forward(routed, { shouldBuffer, connection });
    if (reply.arriving === undefined) return reply;
    const isLong = !isBuffered(routed, reply.arriving.totalMessageBytes);
    if (isLong) call.memory.reserveForProxiedResponse(LARGE_RESPONSE_HTTP2_WINDOW_BYTES, request.length);
    if (isLong && connection === "dedicated") return reply;
    reply.arriving.discard();
    await call.memory.whenInsideGate();
    connection = isLong ? "dedicated" : "shared";
  }
}

async function forwardWrite(router: Router, routed: RoutedCall): Promise<ForwardedCallReply> {
  const { route, call, request } = routed;
  const mayBeLarge = (route.estimateResponseBytes?.(request) ?? 0) > 0;
  const expectedBytes = mayBeLarge ? (expectedBytesByConnection.get(call.connection) ?? 0) : 0;
  if (expectedBytes > 0) {
    await call.memory.enterGate({ keptBytes: expectedBytes, chunkBytes: 0 }).catch(ignoreGrpcError);
    if (call.isOver)
      return failedReply("UNAVAILABLE", "the call ended while it waited for memory: nothing was done");
  }
  const shouldBuffer = (bytes: number): boolean => {
    if (bytes <= SMALL_RESPONSE_BYTES) return true;
    const keptBytes = slotBytesOfWrite(routed, bytes);
    expectedBytesByConnection.set(call.connection, Math.ceil(EXPECTED_GROWTH * keptBytes));
    // A slot grows without waiting, so many small ones could all grow at once.
    if (keptBytes > expectedBytes) call.memory.leaveGate();
    return (
      isBuffered(routed, bytes) &&
      call.memory.tryEnterGate({ keptBytes, chunkBytes: 0 }) &&
      call.memory.reserveForProxiedResponse(keptBytes, request.length)
    );
  };
  const reply = await router.forward(routed, { shouldBuffer, connection: mayBeLarge ? "narrow" : "shared" });
  if (reply.arriving !== undefined) widenInsideGate(routed, reply.arriving).catch(ignoreGrpcError);
  else if (expectedBytes > 0 && (reply.value?.length ?? Infinity) <= SMALL_RESPONSE_BYTES)
    expectedBytesByConnection.delete(call.connection);
  return reply;
}

function slotBytesOfWrite(routed: RoutedCall, responseBytes: number): number {
  return isBuffered(routed, responseBytes) ? responseBytes : LARGE_RESPONSE_HTTP2_WINDOW_BYTES;
}

/** Keeps the window of a write's response narrow until the call has a slot. Rejects with GrpcError if the call ends first. */
async function widenInsideGate({ call, request }: RoutedCall, response: StreamedResponse): Promise<void> {
  const keptBytes = Math.min(response.totalMessageBytes, LARGE_RESPONSE_HTTP2_WINDOW_BYTES);
  response.windowBytes = NARROW_WINDOW_BYTES;
  await call.memory.enterGate({ keptBytes, chunkBytes: 0 }, NARROW_WINDOW_BYTES);
  call.memory.reserveForProxiedResponse(keptBytes, request.length);
  response.windowBytes = LARGE_RESPONSE_HTTP2_WINDOW_BYTES;
}

function isReadOnly({ route, kind, request }: RoutedCall): boolean {
  return kind !== "write" || (route.path === RPC.KV.Txn.path && isReadOnlyTxn(new MessageCursor(request)));
}

function isBuffered(routed: RoutedCall, bytes: number): boolean {
  const cannotResume = !REVISION_REWRITERS_BY_RPC_PATH.has(routed.route.path);
  return (
    bytes <= memoryShares.get().queueBytes &&
    (bytes <= MAX_BUFFERED_BYTES || (cannotResume && isReadOnly(routed)))
  );
}

/** The length and checksum of the response bytes sent so far, excluding the header, which differs between members. */
interface RelayProgress {
  relayedBytes: number;
  checksumOfRelayedBytes: number;
}

async function streamResponseToClient(
  router: Router,
  routed: RoutedCall,
  first: StreamedResponse,
): Promise<void> {
  const { call, route } = routed;
  const atRevision = REVISION_REWRITERS_BY_RPC_PATH.get(route.path);
  const header = encodedHeaderField(first);
  const sent: RelayProgress = { relayedBytes: 0, checksumOfRelayedBytes: 0 };
  call.send(Buffer.concat([lengthPrefixOf(first.totalMessageBytes), header]));
  for (
    let answer = first, continuations = 0;
    !(await relayRemainingBytes(call, answer, sent));
    continuations++
  ) {
    if (
      call.isOver ||
      atRevision === undefined ||
      !isReadOnly(routed) ||
      continuations === MAX_RESUMES_PER_RESPONSE
    )
      throw ANSWER_LOST_ERROR;
    const request = atRevision(routed.request, revisionInResponseHeader(header));
    const transfer = { shouldBuffer: () => false, connection: "dedicated" } as const;
    const { arriving: next, status } = await router.forward({ ...routed, request }, transfer);
    // The resent request asks for a specific revision, so it can fail with errors such as "compacted". The frontend
    // chose that revision, not the client, so tell the client only that the answer was lost.
    if (next === undefined) throw status !== undefined && isDataLoss(status) ? status : ANSWER_LOST_ERROR;
    answer = next;
    if (next.totalMessageBytes - encodedHeaderField(next).length === first.totalMessageBytes - header.length)
      continue;
    next.upstreamCall.cancel();
    throw ANSWER_LOST_ERROR;
  }
}

/**
 * Relays the response bytes that the client has not received yet. Resolves to false if the member fails. Rejects on
 * DATA_LOSS, or if the response differs from the part already sent.
 */
async function relayRemainingBytes(
  call: ServerCall,
  answer: StreamedResponse,
  sent: RelayProgress,
): Promise<boolean> {
  let headerBytes = encodedHeaderField(answer).length;
  const skipped: RelayProgress = { relayedBytes: 0, checksumOfRelayedBytes: 0 };
  const knownBytes = sent.relayedBytes;
  const knownChecksum = sent.checksumOfRelayedBytes;
  try {
    for await (const chunk of answer.chunks()) {
      const body = chunk.subarray(headerBytes);
      headerBytes -= chunk.length - body.length;
      const known = body.subarray(0, knownBytes - skipped.relayedBytes);
      advanceProgress(skipped, known);
      if (known.length === body.length) continue;
      if (skipped.checksumOfRelayedBytes !== knownChecksum || call.isOver) throw ANSWER_LOST_ERROR;
      const rest = body.subarray(known.length);
      advanceProgress(sent, rest);
      call.send(rest);
      await call.whenDrained();
    }
    return true;
  } catch (error) {
    if (error instanceof GrpcError && error !== ANSWER_LOST_ERROR && !isDataLoss(error)) return false;
    throw error;
  } finally {
    answer.upstreamCall.cancel();
  }
}

function advanceProgress(progress: RelayProgress, bytes: Buffer): void {
  if (bytes.length === 0) return;
  progress.relayedBytes += bytes.length;
  progress.checksumOfRelayedBytes = crc32(bytes, progress.checksumOfRelayedBytes);
}

/** Returns the response's encoded `header` field, including its protobuf tag. The result is empty if there is no header. */
function encodedHeaderField({ leadingBytes }: StreamedResponse): Buffer {
  const cursor = new MessageCursor(leadingBytes);
  if (cursor.nextTag() !== bytesTag(RESPONSE_HEADER_FIELD)) return leadingBytes.subarray(0, 0);
  cursor.readMessage();
  return leadingBytes.subarray(0, cursor.offset);
}
