/** The server's end of one gRPC call. */
import { assert } from "../../../base/assert.ts";
import { RequestDecompressor } from "./gzip-requests.ts";
import { ERROR_CODE } from "../http2/frame.ts";
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import type { HeaderField } from "../http2/hpack/header-table.ts";
import { checkTrailers, headerValue } from "../http2/request-head.ts";
import type {
  BytesOrProducer,
  MessageCounts,
  Stream,
  StreamEndReason,
  StreamListener,
  TrafficCounters,
} from "../http2/stream.ts";
import { LENGTH_PREFIX_BYTES, lengthPrefixOf, sendMessage } from "../message.ts";
import { MessageReader, type MessageReceiver } from "../message-reader.ts";
import { metadataFields, metadataOf, NO_METADATA, type Metadata } from "../metadata.ts";
import { GrpcError, STATUS, overloadedError } from "../status.ts";
import { toGrpcErrorOrNull, isDataLoss } from "../call-errors.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { parseGrpcTimeoutToMs } from "../timeout.ts";
import { FairScheduler } from "./turn-queue.ts";
import { CallMemory } from "./call-memory.ts";
import { CallRecord } from "./call-record.ts";
import { ProcessLocal } from "../../../base/process/process-local.ts";
import { ACCEPT_ENCODING, errorTrailers, OK_TRAILERS, RESPONSE_HEADERS } from "./response-headers.ts";
import { CallDeadline } from "./call-deadline.ts";

/**
 * Starts serving a call, and returns the handler for its messages. A method that calls `ServerCall.markHandlerRunning` must
 * later call `end` or `fail`, even if the client cancels. Until then, the call counts against its connection's limits.
 */
export type GrpcMethodImplementation = (call: ServerCall) => CallHandler;

/** Receives a call's events. `onMessage` and `onClientHalfClosed` may throw GrpcError, which ends the call with that error. */
export interface CallHandler extends MessageReceiver {
  /** Whether the call is unary. A draining server waits longer for unary calls than for streams, which may never end. */
  readonly isUnary?: boolean;
  /** Called after the client's last message. */
  onClientHalfClosed(): void;
  /** Called when the client cancels or the connection is lost. Later responses are discarded. */
  onCancelled(): void;
  /** Called when the call's send queue has become empty. */
  onDrained(): void;
}

/** An empty chunk, with which a slow producer asks to be called again in a later turn of the event loop. */
export const CHUNK_NOT_READY_YET: Uint8Array = new Uint8Array(0);

/** A message that is produced in chunks as it is sent, so that it neither takes much memory nor blocks the event loop. */
export interface ChunkedMessage {
  /** The total size of all chunks. */
  readonly byteLength: number;
  /**
   * The chunks, ideally of about 256 KiB, pulled as the client can receive them. A chunk must stay unchanged until the
   * next one is pulled. If the iterator throws GrpcError, the call is aborted.
   */
  readonly chunks: Iterable<Uint8Array>;
  /** Called once, after the last chunk was pulled or the call has ended. */
  readonly release?: () => void;
  /** Whether the call has no side effects, so that `abortMidMessage` may ask the client to retry it. */
  readonly isSafeToRetry?: boolean;
}

/**
 * Spreads error responses over several turns of the event loop. Without this queue, a client could stall a leader for
 * seconds by sending just 141 KB of calls to an unknown method. A queued call still counts against its connection's
 * stream limit.
 */
const errorResponseQueue = new ProcessLocal(() => new FairScheduler());

export class ServerCall implements StreamListener {
  /** Called when the client cancels the call or the connection is lost. */
  onCancelled: (() => void) | null = null;
  /** Called once when the call ends, with its gRPC status. */
  onEnded: ((status: number) => void) | null = null;

  /** A unary method sets this to allow the request's buffer to be reused. It must then keep no view of the buffer after `end`. */
  canReuseRequestBuffer = false;
  readonly record: CallRecord = new CallRecord();
  readonly memory: CallMemory;
  readonly connection: ByteStream;
  readonly #requestHeaders: readonly HeaderField[];
  /**
   * Bit N is set if a request header has a name of length N, modulo 32. If the bit for a name's length is clear,
   * `header` knows without a search that the header is absent.
   */
  #bitsetOfHeaderNameLengths = 0;
  readonly #stream: Stream;
  readonly #deadline: CallDeadline | null;
  /** The method's handler. Null if the call was refused, in which case incoming data is ignored. */
  #handler: CallHandler | null = null;
  #reader: MessageReader | null = null;
  readonly #isRequestCompressed: boolean;
  /** Decompresses messages before the handler gets them. Null for an uncompressed call. */
  #decompressor: RequestDecompressor | null = null;
  #hasSentHeaders = false;
  #isOver = false;
  #isConnectionLost = false;
  /**
   * While either of these two flags is set, the call counts against the connection's limit on concurrent streams, even
   * after RST_STREAM.
   */
  #isHandlerRunning = false;
  #isErrorQueued = false;

  #onDrained: (() => void) | null = null;
  /** Cleanup callbacks of the chunked messages still being sent. Null if the call has sent no chunked message. */
  #chunkedMessageCleanups: Set<() => void> | null = null;

  /** `fields` are the headers of the request. */
  constructor(connection: ByteStream, stream: Stream, fields: readonly HeaderField[]) {
    this.connection = connection;
    this.#stream = stream;
    this.#requestHeaders = fields;
    for (const { name } of fields) this.#bitsetOfHeaderNameLengths |= 1 << name.length;
    this.memory = new CallMemory(stream, this.record);
    const timeout = headerValue(fields, "grpc-timeout");
    const timeoutMs = timeout === null ? null : parseGrpcTimeoutToMs(timeout);
    this.#deadline = timeoutMs === null ? null : new CallDeadline(timeoutMs, this.#isFromGo);
    const encoding = this.header("grpc-encoding") ?? "identity";
    this.#isRequestCompressed = encoding === "gzip";
    if (timeout !== null && timeoutMs === null) {
      this.#endWithError(new GrpcError(STATUS.internal, `malformed grpc-timeout: ${timeout}`));
    } else if (timeoutMs === 0) {
      this.#endWithError(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
    } else if (encoding !== "identity" && !this.#isRequestCompressed) {
      const message = `grpc-encoding "${encoding}" is not supported`;
      this.#endWithError(new GrpcError(STATUS.unimplemented, message, [ACCEPT_ENCODING]));
    }
  }

  /** Whether the call ended because the connection was lost, rather than because the client cancelled it. */
  get isConnectionLost(): boolean {
    return this.#isConnectionLost;
  }

  /** Calls `onAnswer` when the client has answered a PING. It is never called if the connection ends first. */
  pingClient(onAnswer: () => void): void {
    this.#stream.ping(onAnswer);
  }

  /** Whether the call has been answered or cancelled. */
  get isOver(): boolean {
    return this.#isOver;
  }

  get isUnary(): boolean {
    return this.#handler?.isUnary === true;
  }

  /** Whether the call's send queue is empty. */
  get isDrained(): boolean {
    return this.#stream.sendQueue.length === 0;
  }

  get metadata(): Metadata {
    return metadataOf(this.#requestHeaders);
  }

  /** Returns the first value of the request header `name`, or null if the header is absent. */
  header(name: string): string | null {
    return (this.#bitsetOfHeaderNameLengths & (1 << name.length)) === 0
      ? null
      : headerValue(this.#requestHeaders, name);
  }

  /** The time left until the call's deadline, never negative. Null if the call has no deadline. */
  get remainingMs(): number | null {
    return this.#deadline?.remainingMs ?? null;
  }

  /** Starts serving the call with `method`. Does nothing if the call has already been refused. */
  dispatchTo(method: GrpcMethodImplementation, maxMessageBytes: number): void {
    if (this.#isOver) return;
    this.#handler = method(this);
    if (this.#isRequestCompressed && !this.#isOver)
      this.#decompressor = new RequestDecompressor(
        this.#stream,
        maxMessageBytes,
        this.#handler,
        this.#failAndCancelHandler.bind(this),
      );
    this.memory.decompressor = this.#decompressor;
    this.#reader = new MessageReader(
      this.#stream,
      maxMessageBytes,
      this.#decompressor ?? this.#handler,
      this.canReuseRequestBuffer && !this.#isRequestCompressed,
    );
  }

  /** Makes this call count its bytes in `traffic` and its messages in `messages`. */
  attachTrafficCounters(traffic: TrafficCounters, messages: MessageCounts): void {
    this.#stream.messageCounts = messages;
    this.#stream.trafficCounters = traffic;
    // Include the bytes that arrived before the counters were attached, while the call was deferred (held-call.ts).
    traffic.receivedBytes += this.record.receivedBytes;
  }

  /**
   * Marks the call's handler as running. The call then counts against its connection's limits even if the client resets
   * its HTTP/2 stream. `end` or `fail` must follow.
   */
  markHandlerRunning(): void {
    this.#isHandlerRunning = true;
    this.#stream.markHandlerRunning();
  }

  /** Resolves when the send queue is empty or the call has ended. */
  whenDrained(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#isOver || this.isDrained) resolve();
      else this.#onDrained = resolve;
    });
  }

  /** Charges `bytes` to this call's memory account, or releases them if negative. */
  chargeMemory(bytes: number): void {
    this.#stream.chargeMemory(bytes);
  }

  /** Sends the response headers now, rather than with the first message. */
  sendHeaders(metadata: Metadata = NO_METADATA): void {
    if (this.#hasSentHeaders || this.#isOver) return;
    this.#hasSentHeaders = true;
    this.#stream.sendHeaders(RESPONSE_HEADERS, metadataFields(metadata));
  }

  /**
   * Sends a message that already has its length prefix (message.ts). `message` may be a function that builds the bytes.
   * It is not called until the stream is ready to send them.
   */
  send(message: BytesOrProducer): void {
    if (!this.#isOver && this.#stream.messageCounts !== null) this.#stream.messageCounts.sent += 1;
    this.sendPartOfMessage(message);
  }

  /**
   * Sends any part of a message except the last, which goes to `send`. The first part must begin with the length prefix
   * of the whole message.
   */
  sendPartOfMessage(part: BytesOrProducer): void {
    if (this.#isOver) return;
    this.sendHeaders();
    if (typeof part !== "function") this.record.countSent(part.length);
    this.#stream.sendData(part);
  }

  /** Sends a message in chunks. Later messages queue behind it. */
  sendChunked({ byteLength, chunks, release, isSafeToRetry = false }: ChunkedMessage): void {
    if (this.#isOver) return release?.();
    const stream = this.#stream;
    if (stream.messageCounts !== null) stream.messageCounts.sent += 1;
    this.record.countSent(LENGTH_PREFIX_BYTES + byteLength);
    const iterator = chunks[Symbol.iterator]();
    const releases = (this.#chunkedMessageCleanups ??= new Set());
    const finish = (): void => {
      if (!releases.delete(finish)) return;
      if (restBytes > 0) this.record.onBytesSent?.(-restBytes);
      iterator.return?.();
      release?.();
    };
    releases.add(finish);
    let restBytes = byteLength;
    let hasPrefix = false;
    this.sendHeaders();
    stream.sendChunks(LENGTH_PREFIX_BYTES + byteLength, () => {
      if (!hasPrefix) {
        hasPrefix = true;
        return lengthPrefixOf(byteLength);
      }
      try {
        const chunk = iterator.next();
        assert(chunk.done !== true, "the pieces of a message are as long as announced");
        restBytes -= chunk.value.length;
        if (restBytes === 0) finish();
        return chunk.value;
      } catch (error) {
        const known = toGrpcErrorOrNull(error);
        if (known === null) throw error;
        this.abortMidMessage(known, isSafeToRetry);
        return NO_DATA;
      }
    });
  }

  /**
   * Aborts the call in the middle of a response message, even after `end`, and drops queued data.
   *
   * The client normally gets RST_STREAM with INTERNAL_ERROR. If `isDataLoss(error)` holds, it gets the gRPC status
   * instead, unless the call is repeatable and the client is grpc-go. grpc-go ignores a status in the middle of a
   * message.
   *
   * When a repeatable call is reset because of DATA_LOSS, the code is REFUSED_STREAM, which makes grpc-go retry. The
   * retry can fail with the real status before any message is sent.
   */
  abortMidMessage(error: GrpcError, isRepeatable: boolean): void {
    const stream = this.#stream;
    if (isDataLoss(error) && !(isRepeatable && this.#isFromGo)) this.#abortWithStatus(error);
    else {
      const asksAgain = isRepeatable && error.status === STATUS.dataLoss;
      stream.reset(asksAgain ? ERROR_CODE.refusedStream : ERROR_CODE.internal, error.message);
    }
  }

  /**
   * Adds the length prefix to `message`, sends it, and ends the call with OK. The caller must not modify `message`
   * afterwards.
   */
  reply(message: Uint8Array): void {
    if (!this.#isOver) {
      this.sendHeaders();
      LENGTH_PREFIX_SCRATCH.writeUInt32BE(message.length, 1);
      if (!this.trySendWithoutQueueing(LENGTH_PREFIX_SCRATCH, message)) sendMessage(this, message);
    }
    this.end();
  }

  /**
   * Sends a framed message, given as `head` and `rest`, without queueing it. Returns false if it cannot be sent now.
   * The headers must have been sent.
   */
  trySendWithoutQueueing(head: Uint8Array, rest: Uint8Array): boolean {
    const stream = this.#stream;
    if (this.#isOver || !stream.trySendWithoutQueueing(head, rest)) return false;
    this.record.countSent(head.length + rest.length);
    if (stream.messageCounts !== null) stream.messageCounts.sent += 1;
    return true;
  }

  /** Ends the call successfully. */
  end(trailers: Metadata = NO_METADATA): void {
    if (!this.#isOver) {
      this.sendHeaders();
      this.#markEnded(STATUS.ok);
      this.#stream.sendTrailers(OK_TRAILERS, metadataFields(trailers));
    }
    this.#reader?.releaseBuffer();
    this.#markHandlerFinished();
  }

  /** Ends the call with an error. After the deadline, UNAVAILABLE becomes DEADLINE_EXCEEDED, now or by the timer. */
  fail(error: GrpcError): void {
    const deadline = this.#deadline;
    if (error.status !== STATUS.unavailable || deadline?.remainingMs !== 0) this.#endWithError(error);
    else if (!deadline.isReportDeferred || this.record.sentBytes > 0) this.failWithDeadlineExceeded();
    this.#markHandlerFinished();
  }

  /**
   * Fails a unary call once its deadline has passed, unless its response has begun. How long a client takes to read a
   * response does not count. `onExpired` is called after the failure.
   */
  expireAtDeadline(onExpired: () => void): void {
    this.#deadline?.setTimer(() => {
      if (this.record.sentBytes > 0) return;
      this.failWithDeadlineExceeded();
      onExpired();
    });
  }

  /** Fails the call with DEADLINE_EXCEEDED. The handler may still be running. */
  failWithDeadlineExceeded(): void {
    this.#endWithError(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
  }

  /** Reopens the flow-control window after the received messages have been handled. */
  replenishWindow(): void {
    if (this.#decompressor?.isBusy !== true) this.#stream.replenishWindow();
  }

  onHeaders(fields: readonly HeaderField[], isLast: boolean): void {
    checkTrailers(fields, isLast);
    this.onData(NO_DATA, 0, 0, isLast);
  }

  onData(bytes: Buffer, start: number, end: number, isLast: boolean): void {
    if (this.#isOver) return;
    this.record.receivedBytes += end - start;
    if (this.#stream.trafficCounters !== null) this.#stream.trafficCounters.receivedBytes += end - start;
    try {
      this.#reader?.read(bytes, start, end);
      if (!isLast || this.#isOver) return;
      if (this.#reader?.partialRecordBytes !== 0)
        throw new GrpcError(STATUS.internal, "the call ended within a message");
      (this.#decompressor ?? this.#handler)?.onClientHalfClosed();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#failAndCancelHandler(error);
    }
  }

  onDrained(): void {
    this.#onDrained?.();
    if (!this.#isOver) this.#handler?.onDrained();
  }

  refuseForLackOfMemory(reason: string): void {
    this.#failAndCancelHandler(overloadedError(reason));
  }

  abortUnread(): void {
    this.#stream.memory.reportRefusal(UNREAD_ERROR.message);
    this.#abortWithStatus(UNREAD_ERROR);
  }

  onClosed({ kind }: StreamEndReason): void {
    if (this.#chunkedMessageCleanups !== null) for (const finish of this.#chunkedMessageCleanups) finish();
    if (!this.#isHandlerRunning) this.memory.releaseHandlerMemory();
    if (kind !== "complete") this.#cancel(STATUS.cancelled, kind === "lost");
  }

  get #isFromGo(): boolean {
    return this.header("user-agent")?.includes("grpc-go/") === true;
  }

  /** Sends the trailers ahead of the queued data, which is dropped. */
  #abortWithStatus(error: GrpcError): void {
    this.#cancel(error.status, false);
    this.#stream.sendHeaders(NO_HEADER_FIELDS, errorTrailers(error), true);
  }

  #cancel(status: number, isLost: boolean): void {
    if (this.#isOver) return;
    const { onCancelled } = this;
    this.#markEnded(status);
    this.#isConnectionLost = isLost;
    onCancelled?.();
    this.#handler?.onCancelled();
  }

  #failAndCancelHandler(error: GrpcError): void {
    this.#endWithError(error);
    // Notify the handler, which may still be waiting for messages.
    this.#handler?.onCancelled();
  }

  #markEnded(status: number): void {
    this.#isOver = true;
    this.#deadline?.cancelTimer();
    this.#decompressor?.close();
    // Drop the callback: it may keep the request in memory for as long as the client leaves the response unread.
    this.onCancelled = null;
    this.memory.onCallEnded();
    this.#onDrained?.();
    this.onEnded?.(status);
    this.record.request = null;
    this.record.decodedRequest = null;
  }

  #endWithError(error: GrpcError): void {
    if (this.#isOver) return;
    this.#markEnded(error.status);
    if (errorResponseQueue.get().canRunNow) return this.#sendError(error);
    this.#isErrorQueued = true;
    this.#stream.markHandlerRunning();
    errorResponseQueue.get().add({
      run: () => {
        this.#sendError(error);
        this.#isErrorQueued = false;
        if (!this.#isHandlerRunning) this.#stream.markHandlerFinished();
      },
    });
  }

  #markHandlerFinished(): void {
    this.#isHandlerRunning = false;
    this.memory.onHandlerFinished(this.#chunkedMessageCleanups !== null);
    if (!this.#isErrorQueued) this.#stream.markHandlerFinished();
  }

  #sendError(error: GrpcError): void {
    if (this.#stream.isClosed) return;
    const fields = errorTrailers(error);
    // If no headers were sent yet, use gRPC's Trailers-Only response.
    if (this.#hasSentHeaders) this.#stream.sendTrailers(NO_HEADER_FIELDS, fields);
    else this.#stream.sendHeaders(RESPONSE_HEADERS, fields, true);
  }
}

const UNREAD_ERROR = new GrpcError(
  STATUS.unavailable,
  "the client read this answer too slowly, and other calls needed its memory: read every open stream, or give the server more memory",
);

/** A scratch buffer for the length prefix, shared by all calls of `reply`. */
const LENGTH_PREFIX_SCRATCH = Buffer.alloc(LENGTH_PREFIX_BYTES);
const NO_HEADER_FIELDS: CacheableHeaders = [];
const NO_DATA = Buffer.alloc(0);
