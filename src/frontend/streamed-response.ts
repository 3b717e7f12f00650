import type {
  CallEnd,
  GrpcCallOptions,
  ClientCall,
  ResponseHandler,
} from "../net/grpc/client/client-call.ts";
import type { GrpcClient } from "../net/grpc/client/client.ts";
import type { HeaderField } from "../net/grpc/http2/hpack/header-table.ts";
import { hasDelayedByRateLimitHeader } from "../api/limits/delay-notice.ts";
import { LENGTH_PREFIX_BYTES } from "../net/grpc/message.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { MemberRpcClient } from "../routing/calls/server-clients.ts";

export interface ResponseTransferPolicy {
  /** Returns whether a response of this size is buffered whole. Otherwise the caller gets a StreamedResponse. */
  readonly shouldBuffer: (byteLength: number) => boolean;
  /**
   * - "shared": the member sends up to 1 MiB at once, so a large response must be buffered or cancelled.
   * - "narrow": the member sends only NARROW_WINDOW_BYTES until the frontend asks for more.
   * - "dedicated": the call gets a connection of its own, so that a slow client delays no other.
   */
  readonly connection: "shared" | "narrow" | "dedicated";
}

/** The flow-control window of a streamed response that has a slot. It limits how much of it the frontend buffers. */
export const LARGE_RESPONSE_HTTP2_WINDOW_BYTES = 1024 * 1024;

const DEDICATED_CONNECTION_OPTIONS = {
  maxMessageBytes: Infinity,
  /** After this long without data, the frontend sends a PING, and waits equally long for the reply. */
  keepaliveIntervalMs: 2000,
  streamWindowBytes: LARGE_RESPONSE_HTTP2_WINDOW_BYTES,
};

/** Called with the buffered response, with a StreamedResponse that is still arriving, or with null if the call failed. */
export type ResponseCallback = (answer: Buffer | StreamedResponse | null, end: CallEnd) => void;

/** How many bytes must arrive before choosing between buffering and streaming. They include etcd's ResponseHeader. */
const RESPONSE_HEADER_PEEK_BYTES = 128;

/**
 * A streamed response has no deadline. Instead, it fails if the server is silent for this long. Silence that flow
 * control forces on the server does not count.
 */
const STALL_TIMEOUT_MS = 10_000;
const RESPONSE_STALLED_ERROR = new GrpcError(STATUS.unavailable, "the server has stopped within its answer");

const CALL_END_WITHOUT_ERROR: CallEnd = { error: null, isUnprocessed: false };
const NOT_EXACTLY_ONE_MESSAGE_ERROR = new GrpcError(STATUS.internal, "the answer is not one message");

/** A unary call whose response is either buffered whole or streamed in chunks. `shouldBuffer` chooses by the response's size. */
export class StreamedResponse implements ResponseHandler {
  readonly upstreamCall: ClientCall;
  /** Called when a rate limit at the member starts to delay the call. */
  onRateLimitDelay: (() => void) | null = null;
  /** The size of the response message, or 0 until it is known. */
  totalMessageBytes = 0;
  /** How far the member may send ahead of `chunks()`. */
  windowBytes: number = LARGE_RESPONSE_HTTP2_WINDOW_BYTES;
  readonly #transfer: ResponseTransferPolicy;
  readonly #ownClient: GrpcClient | null;
  readonly #onResponse: ResponseCallback;
  #state: "beginning" | "gathering" | "passing" = "beginning";
  #chunks: Buffer[] = [];
  #receivedBytes = 0;
  #callOutcome: CallEnd | null = null;
  #wakeReader: (() => void) | null = null;

  constructor(
    member: MemberRpcClient,
    path: string,
    options: GrpcCallOptions,
    transfer: ResponseTransferPolicy,
    done: ResponseCallback,
  ) {
    this.#transfer = transfer;
    this.#ownClient =
      transfer.connection === "dedicated"
        ? member.dialer.newClient(member.address, DEDICATED_CONNECTION_OPTIONS)
        : null;
    this.#onResponse = done;
    const client = this.#ownClient ?? (transfer.connection === "narrow" ? member.narrowGrpc : member.grpc);
    this.upstreamCall = client.call(path, options, this);
  }

  /** The first bytes of the message. Read this before iterating over `chunks()`, which consumes them. */
  get leadingBytes(): Buffer {
    return Buffer.concat(this.#chunks, RESPONSE_HEADER_PEEK_BYTES);
  }

  /**
   * Yields the response's chunks, and opens the flow-control window only as they are consumed. Throws GrpcError if the
   * response is cut short.
   */
  async *chunks(): AsyncGenerator<Buffer> {
    for (;;) {
      while (this.#chunks.length > 0) yield* this.#chunks.splice(0);
      if (this.#callOutcome !== null) break;
      this.upstreamCall.growWindowTo(this.windowBytes);
      const timer = setTimeout(() => this.upstreamCall.fail(RESPONSE_STALLED_ERROR), STALL_TIMEOUT_MS);
      await new Promise<void>((resolve) => (this.#wakeReader = resolve));
      clearTimeout(timer);
    }
    if (this.#receivedBytes !== LENGTH_PREFIX_BYTES + this.totalMessageBytes)
      throw this.#callOutcome.error ?? NOT_EXACTLY_ONE_MESSAGE_ERROR;
  }

  /** Cancels the call, and frees what has arrived. */
  discard(): void {
    this.upstreamCall.cancel();
    this.#chunks = [];
  }

  onResponseHeaders(headers: readonly HeaderField[]): void {
    if (hasDelayedByRateLimitHeader(headers)) this.onRateLimitDelay?.();
  }

  onRawBytes(bytes: Buffer): void {
    // The bytes are a view of a whole read of the socket, which a slow client would keep in memory.
    const mustCopy = this.#state === "passing" && this.#transfer.connection === "narrow";
    this.#chunks.push(mustCopy ? Buffer.from(bytes) : bytes);
    this.#receivedBytes += bytes.length;
    if (
      this.#state === "beginning" &&
      this.#receivedBytes >= LENGTH_PREFIX_BYTES + RESPONSE_HEADER_PEEK_BYTES
    )
      this.#startBufferingOrStreaming();
    if (this.#state === "passing") this.#wakeReader?.();
    else this.upstreamCall.replenishWindow();
  }

  onCallEnded(end: CallEnd): void {
    this.#callOutcome = end;
    this.#ownClient?.close();
    if (this.#state === "passing") return this.#wakeReader?.();
    if (end.error !== null) return this.#onResponse(null, end);
    if (this.#state === "beginning" && this.#receivedBytes >= LENGTH_PREFIX_BYTES) this.#readLengthPrefix();
    if (this.#receivedBytes === LENGTH_PREFIX_BYTES + this.totalMessageBytes)
      this.#onResponse(concatChunks(this.#chunks.splice(0)), end);
    else this.#onResponse(null, { ...end, error: NOT_EXACTLY_ONE_MESSAGE_ERROR });
  }

  onMessage(): void {}

  onDrained(): void {}

  #startBufferingOrStreaming(): void {
    this.#readLengthPrefix();
    this.#state = this.#transfer.shouldBuffer(this.totalMessageBytes) ? "gathering" : "passing";
    if (this.#state === "gathering")
      return this.upstreamCall.growWindowTo(
        LENGTH_PREFIX_BYTES + this.totalMessageBytes - this.#receivedBytes,
      );
    // Drop the deadline, because the duration of a streamed response depends on how fast the client reads.
    this.upstreamCall.dropDeadline();
    this.#onResponse(this, CALL_END_WITHOUT_ERROR);
  }

  #readLengthPrefix(): void {
    const bytes = concatChunks(this.#chunks);
    this.totalMessageBytes = bytes.readUInt32BE(1);
    this.#chunks = [bytes.subarray(LENGTH_PREFIX_BYTES)];
  }
}

function concatChunks(chunks: readonly Buffer[]): Buffer {
  const [first] = chunks;
  return first !== undefined && chunks.length === 1 ? first : Buffer.concat(chunks);
}
