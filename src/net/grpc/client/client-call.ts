/** The client's end of one gRPC call. */
import { unescape } from "node:querystring";
import type { ByteChain } from "../../../base/byte-chain.ts";
import { MAX_TIMER_MS } from "../../../base/time.ts";
import type { Http2Connection } from "../http2/connection.ts";
import { ERROR_CODE } from "../http2/frame.ts";
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import type { UploadPacer } from "../http2/pacer.ts";
import { headerValue } from "../http2/request-head.ts";
import type { OutgoingContent, Stream, StreamEndReason, StreamListener } from "../http2/stream.ts";
import { MessageReader, type MessageReceiver } from "../message-reader.ts";
import { metadataFields, metadataOf, type Metadata } from "../metadata.ts";
import { DATA_LOSS_TRAILER, GrpcError, REASON_TRAILER, STATUS, StatusFromServer } from "../status.ts";
import { HTTP2_REQUIRED_ERROR } from "../call-errors.ts";
import { formatTimeout } from "../timeout.ts";
import { callTimeoutMs } from "./round-trips.ts";

export interface GrpcCallOptions {
  /** The call fails with DEADLINE_EXCEEDED after this time. Infinity means no deadline. */
  readonly timeoutMs: number;
  /**
   * If set, `timeoutMs` is only the caller's patience with a near server (rule N6). The call then also waits while a dial
   * makes progress, and for four round trips after it was sent, but at most this long in all.
   */
  readonly maxTimeoutMs?: number;
  /** Replaces the four round trips of `maxTimeoutMs`. */
  readonly roundTrips?: number | undefined;
  /** Omits the grpc-timeout header, whose changing value both ends would have to process for every call. */
  readonly hidesTimeout?: boolean;
  readonly metadata?: Metadata;
  /** Once the response has begun, the call fails only if nothing more of it arrives for this long. */
  readonly maxResponseSilenceMs?: number | undefined;
}

/** How a call ended. */
export interface CallEnd {
  /** The call's error, or null if its status is OK. */
  readonly error: GrpcError | null;
  /**
   * True if the server has certainly not processed the call, because the call was never sent or its stream was refused.
   * Such a call is safe to retry even if it is not idempotent.
   */
  readonly isUnprocessed: boolean;
}

/** Receives the response of a unary call. If the call failed, `answer` is null and `end.error` has the error. */
export type UnaryCallback = (answer: Buffer | null, end: CallEnd) => void;

export interface ResponseHandler extends MessageReceiver {
  /** Called exactly once, when the call has ended. No other callback follows. */
  onCallEnded(end: CallEnd): void;
  /** Called when the call's send queue has become empty. */
  onDrained(): void;
  /** Called when the response headers arrive. */
  onResponseHeaders?(headers: readonly HeaderField[]): void;
  /**
   * If defined, is called instead of `onMessage` with the raw bytes as they arrive, including length prefixes. The
   * handler may keep the buffer.
   */
  onRawBytes?(bytes: Buffer): void;
}

export class ClientCall implements StreamListener {
  /** The size of the last message that was sent. */
  lastSentMessageBytes = 0;
  readonly #handler: ResponseHandler;
  readonly #options: GrpcCallOptions;
  readonly #maxMessageBytes: number;
  readonly #onTimeout: (call: ClientCall) => void;
  #deadlineAtMs: number;
  readonly #earliestDeadlineAtMs: number;
  readonly #latestDeadlineAtMs: number;
  #deadlineTimer: ReturnType<typeof setTimeout> | null;
  /**
   * The connection's pacer, which tracks how much of an upload the server has read. The call's deadline is extended as
   * long as the server keeps reading. Null if there is no pacer, or once the server has read the whole request.
   */
  #pacer: UploadPacer | null = null;
  /**
   * The total number of bytes that the pacer had sent when this request's last byte left the send queue. Once that many
   * bytes are acknowledged, the server has read the whole request.
   */
  #ackedBytesNeededToFinishUpload = Infinity;
  #stream: Stream | null = null;
  #sentAtMs = Infinity;
  #responseHeaders: readonly HeaderField[] = [];
  #trailers: readonly HeaderField[] = [];
  /** Parses the response messages. Null until the response headers arrive. */
  #reader: MessageReader | null = null;
  /** Messages that wait for a connection. */
  #unsentMessages: { readonly content: OutgoingContent; readonly isLast: boolean }[] = [];
  #isOver = false;

  /** `onTimeout` is called when the deadline passes, just before `handler.onCallEnded`. */
  constructor(
    handler: ResponseHandler,
    options: GrpcCallOptions,
    maxMessageBytes: number,
    onTimeout: (call: ClientCall) => void,
  ) {
    this.#handler = handler;
    this.#options = options;
    this.#maxMessageBytes = maxMessageBytes;
    this.#onTimeout = onTimeout;
    const nowMs = performance.now();
    const { maxTimeoutMs = options.timeoutMs } = options;
    const timeoutMs = Math.min(options.timeoutMs, maxTimeoutMs);
    this.#deadlineAtMs = nowMs + timeoutMs;
    this.#earliestDeadlineAtMs = this.#deadlineAtMs;
    this.#latestDeadlineAtMs = nowMs + maxTimeoutMs;
    this.#deadlineTimer = timeoutMs > MAX_TIMER_MS ? null : setTimeout(() => this.#expire(), timeoutMs);
  }

  get isOver(): boolean {
    return this.#isOver;
  }

  /** The `performance.now()` time at which the call was sent, or Infinity if it has not been sent. */
  get sentAtMs(): number {
    return this.#sentAtMs;
  }

  /** Whether the call's send queue is empty. */
  get isDrained(): boolean {
    return this.#stream === null ? this.#unsentMessages.length === 0 : this.#stream.sendQueue.length === 0;
  }

  /** The metadata in the response headers. */
  get responseMetadata(): Metadata {
    return metadataOf(this.#responseHeaders);
  }

  /** Whether the server has ended the call. Otherwise, an error was made by this client. */
  get hasReceivedTrailers(): boolean {
    return this.#trailers.length > 0;
  }

  /** The metadata in the response trailers. */
  get trailers(): Metadata {
    return metadataOf(this.#trailers);
  }

  /** Sends a framed message (message.ts). */
  send(content: OutgoingContent, isLast = false): void {
    if (this.#isOver) return;
    this.lastSentMessageBytes = content.length;
    if (this.#stream === null) this.#unsentMessages.push({ content, isLast });
    else this.#stream.sendData(content, isLast);
  }

  /** Sends a framed gRPC message, given as `head` and `rest`, without queueing it. Returns false if it cannot be sent now. */
  trySendWithoutQueueing(head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    return this.#stream?.trySendWithoutQueueing(head, rest) === true;
  }

  /** Tells the server that no more messages will come. */
  halfClose(): void {
    this.send(NO_CONTENT, true);
  }

  /**
   * Cancels the client's deadline timer, so that a large unary response can be read slowly. Call it once the response
   * has begun to arrive. By that time, the server has stopped enforcing the deadline too.
   */
  dropDeadline(): void {
    if (this.#deadlineTimer !== null) clearTimeout(this.#deadlineTimer);
  }

  /** Moves the deadline as close to the `performance.now()` time `atMs` as `timeoutMs` and `maxTimeoutMs` allow. */
  moveDeadline(atMs: number): void {
    const deadlineAtMs = Math.max(this.#earliestDeadlineAtMs, Math.min(atMs, this.#latestDeadlineAtMs));
    if (deadlineAtMs === this.#deadlineAtMs || this.#isOver) return;
    this.#deadlineAtMs = deadlineAtMs;
    this.dropDeadline();
    this.#deadlineTimer = setTimeout(() => this.#expire(), Math.max(0, deadlineAtMs - performance.now()));
  }

  /** Ends the call as if its deadline had passed. */
  timeOut(): void {
    this.#onTimeout(this);
    this.fail(new GrpcError(STATUS.deadlineExceeded, "no answer in time"));
  }

  /** Gives a call that is about to be sent the time that the distance to `server` needs, if `maxTimeoutMs` allows. */
  allowForDistance(server: { readonly roundTripMs: number }): void {
    if (this.#latestDeadlineAtMs > this.#earliestDeadlineAtMs)
      this.moveDeadline(performance.now() + callTimeoutMs(0, server.roundTripMs, this.#options.roundTrips));
  }

  /** Ends the call with status CANCELLED. */
  cancel(): void {
    this.fail(new GrpcError(STATUS.cancelled, "the call was cancelled"));
  }

  /**
   * Opens a stream on `connection`, and sends the headers and any queued messages. The connection must have a free
   * stream slot.
   */
  start(connection: Http2Connection, fixed: CacheableHeaders): void {
    const stream = connection.openStream(this);
    this.#stream = stream;
    this.#pacer = connection.outbox.pacer;
    this.#sentAtMs = performance.now();
    const fields = metadataFields(this.#options.metadata ?? []);
    const remainingMs = this.#deadlineAtMs - this.#sentAtMs;
    stream.sendHeaders(
      fixed,
      remainingMs === Infinity || this.#options.hidesTimeout === true
        ? fields
        : [new HeaderField("grpc-timeout", formatTimeout(remainingMs)), ...fields],
    );
    for (const { content, isLast } of this.#unsentMessages) stream.sendData(content, isLast);
    this.#unsentMessages = [];
  }

  /** Fails the call with `error`, and resets its stream. */
  fail(error: GrpcError): void {
    const stream = this.#stream;
    this.#end({ error, isUnprocessed: stream === null });
    stream?.reset(ERROR_CODE.cancel, error.message);
  }

  /** Charges `bytes` to this call's memory account, or releases them if negative. */
  chargeMemory(bytes: number): void {
    this.#stream?.chargeMemory(bytes);
  }

  /** Reopens the flow-control window after the received messages have been handled. */
  replenishWindow(): void {
    this.#stream?.replenishWindow();
  }

  /** Lets the server send at least `byteLength` bytes from now on. */
  growWindowTo(byteLength: number): void {
    this.#stream?.growReceiveWindowTo(byteLength);
  }

  /** Resumes reading a response message that flow control has held back, if `handler.admits` now accepts the message's size. */
  openWindowForMessage(): void {
    if (!this.#isOver) this.#reader?.openWindowForMessage();
  }

  onHeaders(fields: readonly HeaderField[], isLast: boolean): void {
    if (this.#isOver || this.#stream === null) return;
    if (isLast) return this.#handleTrailers(fields);
    const httpStatus = headerValue(fields, ":status") ?? "missing";
    // Ignore informational (1xx) responses. The final headers follow.
    if (httpStatus.startsWith("1")) return;
    const isGrpc = headerValue(fields, "content-type")?.startsWith("application/grpc") === true;
    if (httpStatus !== "200" || !isGrpc) return this.fail(errorFromHttpStatus(httpStatus));
    this.#responseHeaders = fields;
    this.#reader = new MessageReader(this.#stream, this.#maxMessageBytes, this.#handler);
    this.#handler.onResponseHeaders?.(fields);
  }

  onData(bytes: Buffer, start: number, end: number, isLast: boolean): void {
    if (this.#isOver) return;
    const { maxResponseSilenceMs } = this.#options;
    if (maxResponseSilenceMs !== undefined) {
      this.dropDeadline();
      this.#deadlineTimer = setTimeout(() => this.#expire(), maxResponseSilenceMs);
    }
    try {
      if (this.#reader === null) throw new GrpcError(STATUS.internal, "data before headers");
      if (this.#handler.onRawBytes === undefined) this.#reader.read(bytes, start, end);
      else this.#handler.onRawBytes(bytes.subarray(start, end));
      if (isLast) throw new GrpcError(STATUS.internal, "the answer ended without a status");
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.fail(error);
    }
  }

  onDrained(): void {
    if (!this.#isOver) this.#handler.onDrained();
  }

  onClosed(end: StreamEndReason): void {
    if (end.kind === "complete" || this.#isOver) return;
    // If response headers have arrived, the server may have processed the call, even if it later refuses the stream.
    const isUnprocessed = end.kind === "refused" && this.#reader === null;
    const isLate = performance.now() >= this.#deadlineAtMs;
    const status = end.kind === "reset" ? statusOfReset(end.code, isLate) : STATUS.unavailable;
    this.#end({ error: new GrpcError(status, end.reason), isUnprocessed });
  }

  #handleTrailers(fields: readonly HeaderField[]): void {
    this.#trailers = fields;
    const isCut = (this.#reader?.partialRecordBytes ?? 0) > 0;
    this.#end({
      error: errorFromTrailers(fields) ?? (isCut ? TRUNCATED_RESPONSE : null),
      isUnprocessed: false,
    });
    // The server responded before the request was complete, so stop sending it.
    if (this.#stream?.isLocalEnded === false) this.#stream.reset(ERROR_CODE.none, "answered");
  }

  /**
   * Extends the deadline of a slow upload if the server has acknowledged data within the timeout. Returns whether the
   * deadline was extended.
   */
  #tryExtendDeadlineForSlowUpload(): boolean {
    const pacer = this.#pacer;
    if (pacer === null) return false;
    const remainingMs = pacer.nextAckDueAtMs + this.#options.timeoutMs - performance.now();
    if (remainingMs <= 0) return false;
    if (this.isDrained) {
      this.#ackedBytesNeededToFinishUpload = Math.min(
        this.#ackedBytesNeededToFinishUpload,
        pacer.pacedBytesSent,
      );
      if (pacer.hasPeerReadUpTo(this.#ackedBytesNeededToFinishUpload)) this.#pacer = null;
    }
    this.#deadlineTimer = setTimeout(() => this.#expire(), remainingMs);
    return true;
  }

  #expire(): void {
    if (!this.#tryExtendDeadlineForSlowUpload()) this.timeOut();
  }

  #end(end: CallEnd): void {
    if (this.#isOver) return;
    this.#isOver = true;
    if (this.#deadlineTimer !== null) clearTimeout(this.#deadlineTimer);
    this.#handler.onCallEnded(end);
  }
}

const NO_CONTENT = Buffer.alloc(0);
const TRUNCATED_RESPONSE = new GrpcError(STATUS.internal, "the answer ended within a message");

/** Returns the error that the trailers report, or null if they report success. */
function errorFromTrailers(trailers: readonly HeaderField[]): GrpcError | null {
  const status = headerValue(trailers, "grpc-status");
  if (status === "0") return null;
  if (status === null) return errorFromHttpStatus(headerValue(trailers, ":status") ?? "missing");
  const message = unescape(headerValue(trailers, "grpc-message") ?? "");
  const kept = trailers.filter(({ name }) => name === DATA_LOSS_TRAILER);
  return new StatusFromServer(
    parseStatus(status),
    message,
    kept,
    headerValue(trailers, REASON_TRAILER) ?? "",
  );
}

function parseStatus(text: string): number {
  return /^[0-9]{1,3}$/.test(text) ? Number(text) : STATUS.unknown;
}

/** Maps an HTTP status to a gRPC error: https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md */
function errorFromHttpStatus(httpStatus: string): GrpcError {
  const message = `no gRPC answer, but HTTP status ${httpStatus}`;
  switch (httpStatus) {
    case "400":
      return new GrpcError(STATUS.internal, message);
    case "401":
      return new GrpcError(STATUS.unauthenticated, message);
    case "403":
      return new GrpcError(STATUS.permissionDenied, message);
    case "404":
      return new GrpcError(
        STATUS.unimplemented,
        `${message}: check the address, and that any proxy forwards TCP or HTTP/2`,
      );
    case "505":
      return HTTP2_REQUIRED_ERROR;
    case "429":
    case "502":
    case "503":
    case "504":
      return new GrpcError(STATUS.unavailable, message);
    default:
      return new GrpcError(STATUS.unknown, message);
  }
}

/** Returns the status of a call whose stream was reset (gRPC over HTTP/2, "Errors"). */
function statusOfReset(code: number, isLate: boolean): number {
  switch (code) {
    case ERROR_CODE.cancel:
      // A cancellation after the deadline counts as a timeout: the server may cancel an expired call before the
      // client's timer fires.
      return isLate ? STATUS.deadlineExceeded : STATUS.cancelled;
    case ERROR_CODE.refusedStream:
      return STATUS.unavailable;
    case ERROR_CODE.enhanceYourCalm:
      return STATUS.resourceExhausted;
    case ERROR_CODE.inadequateSecurity:
      return STATUS.permissionDenied;
    default:
      return STATUS.internal;
  }
}
