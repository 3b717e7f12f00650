/** The server's end of one gRPC call. */
import { assert } from "../../../base/assert.ts";
import { GzipRequests } from "./gzip-requests.ts";
import { ERROR } from "../http2/frame.ts";
import type { FixedFields } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { checkTrailers, valueOf } from "../http2/request-head.ts";
import type { Content, MessageCounts, Stream, StreamEnd, StreamListener, Traffic } from "../http2/stream.ts";
import { MessageReader, PREFIX_BYTES, prefixOf, sendMessage, type MessageReceiver } from "../message.ts";
import { metadataFields, metadataOf, type Metadata } from "../metadata.ts";
import {
  callErrorOf,
  encodeStatusMessage,
  GrpcError,
  REASON_TRAILER,
  STATUS,
  isDataLoss,
} from "../status.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { parseTimeout } from "../timeout.ts";
import { TurnQueue } from "./turn-queue.ts";
import { CallMemory } from "./call-memory.ts";
import { CallRecord } from "./call-record.ts";

/**
 * Serves a call that has just begun, and returns what handles the client's messages. Once `ServerCall.beginWork` was
 * called, `end` or `fail` must follow, even if the call is cancelled: until then it counts as one of its connection.
 */
export type Method = (call: ServerCall) => CallHandler;

/** `message` and `ended` may throw GrpcError, which ends the call with its status. */
export interface CallHandler extends MessageReceiver {
  /** Whether the call has one request and one answer, and so ends by itself. */
  readonly isUnary?: boolean;
  /** The client has sent its last message. */
  ended(): void;
  /** The client gave up, or the connection was lost. Answers go nowhere from now on. */
  cancelled(): void;
  /** Everything that was sent has left the call's queue: a good moment to send more. */
  drained(): void;
}

/** In place of a piece that takes long to make: the sender asks again in a later turn of the event loop. */
export const PAUSE: Uint8Array = new Uint8Array(0);

/** A message that is made as it is sent, so that it takes neither much memory nor a long turn. */
export interface LongMessage {
  /** Of all pieces together. */
  readonly byteLength: number;
  /**
   * The next piece is taken when the client has room for it. A piece must stay as it is until then, and no longer. About 256 KiB is
   * a good size. If taking one throws GrpcError, the call ends with `abort`.
   */
  readonly pieces: Iterable<Uint8Array>;
  /** Called once, when the last piece was taken, or the call has ended for any reason and no piece will be taken any more. */
  readonly release?: () => void;
  /** Whether the call has changed nothing. See `abort`. */
  readonly isRepeatable?: boolean;
}

const RESPONSE: FixedFields = [
  new HeaderField(":status", "200"),
  new HeaderField("content-type", "application/grpc"),
];
const SUCCESS: FixedFields = [new HeaderField("grpc-status", "0")];
const ACCEPT_ENCODING = new HeaderField("grpc-accept-encoding", "identity,gzip");

/**
 * A call whose error waits here still counts against the limit of its connection. Without that, 141 KB of calls of an unknown
 * method stopped a leader for seconds.
 */
const errors = new TurnQueue();

export class ServerCall implements StreamListener {
  /** Called when the client gives up, or the connection is lost. */
  onCancelled: (() => void) | null = null;
  /** Called with the status, once. */
  onEnded: ((status: number) => void) | null = null;

  /** A method that takes one request sets this if it uses no view of it after `end`. Another call then gets its buffer. */
  borrowsRequest = false;
  readonly record: CallRecord = new CallRecord();
  readonly memory: CallMemory;
  readonly connection: ByteStream;
  readonly #fields: readonly HeaderField[];
  /** A bit for the length of each name. Most names that are asked for are absent, and this spares the search. */
  #nameLengths = 0;
  readonly #stream: Stream;
  /** On the clock of `performance.now()`; null: the client waits for ever. */
  readonly #deadlineMs: number | null;
  /** null: the call was refused, and what the client sends is ignored. */
  #handler: CallHandler | null = null;
  #reader: MessageReader | null = null;
  readonly #isCompressed: boolean;
  /** Stands before the handler of a call with compressed messages. */
  #gzip: GzipRequests | null = null;
  #hasSentHeaders = false;
  #isOver = false;
  #isLost = false;
  /** While one of these is true, the call counts as one of its connection, also after a reset. */
  #isWorking = false;
  #isErrorQueued = false;

  #onDrained: (() => void) | null = null;
  /** Of the long messages with pieces that are not taken yet; null: the call has sent none. */
  #releases: Set<() => void> | null = null;

  /** `fields` are the headers of the request. */
  constructor(connection: ByteStream, stream: Stream, fields: readonly HeaderField[]) {
    this.connection = connection;
    this.#stream = stream;
    this.#fields = fields;
    for (const { name } of fields) this.#nameLengths |= 1 << name.length;
    this.memory = new CallMemory(stream);
    const timeout = valueOf(fields, "grpc-timeout");
    const timeoutMs = timeout === null ? null : parseTimeout(timeout);
    this.#deadlineMs = timeoutMs === null ? null : performance.now() + timeoutMs;
    const encoding = this.header("grpc-encoding") ?? "identity";
    this.#isCompressed = encoding === "gzip";
    if (timeout !== null && timeoutMs === null) {
      this.#finish(new GrpcError(STATUS.internal, `malformed grpc-timeout: ${timeout}`));
    } else if (timeoutMs === 0) {
      this.#finish(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
    } else if (encoding !== "identity" && !this.#isCompressed) {
      const message = `grpc-encoding "${encoding}" is not supported`;
      this.#finish(new GrpcError(STATUS.unimplemented, message, [ACCEPT_ENCODING]));
    }
  }

  /** Whether the call ended with its connection, so that the client may not have given up. */
  get isLost(): boolean {
    return this.#isLost;
  }

  /** Whether the call has been answered or cancelled. */
  get isOver(): boolean {
    return this.#isOver;
  }

  get isUnary(): boolean {
    return this.#handler?.isUnary === true;
  }

  /** Whether everything that was sent has left the call's queue. */
  get isDrained(): boolean {
    return this.#stream.queue.length === 0;
  }

  get metadata(): Metadata {
    return metadataOf(this.#fields);
  }

  /** Returns the first value of a name in the metadata; null if there is none. */
  header(name: string): string | null {
    return (this.#nameLengths & (1 << name.length)) === 0 ? null : valueOf(this.#fields, name);
  }

  /** Milliseconds until the client gives up, 0 when it has; null: it has no deadline. */
  get remainingMs(): number | null {
    return this.#deadlineMs === null ? null : Math.max(0, this.#deadlineMs - performance.now());
  }

  /** Calls the method with this call, unless the call was refused already. */
  begin(method: Method, maxMessageBytes: number): void {
    if (this.#isOver) return;
    this.#handler = method(this);
    if (this.#isCompressed && !this.#isOver)
      this.#gzip = new GzipRequests(this.#stream, maxMessageBytes, this.#handler, this.#refuse.bind(this));
    this.memory.gzip = this.#gzip;
    this.#reader = new MessageReader(
      this.#stream,
      maxMessageBytes,
      this.#gzip ?? this.#handler,
      this.borrowsRequest && !this.#isCompressed,
    );
  }

  /** Adds the bytes of this call to `traffic`, and its messages to `messages`, as they pass. */
  countIn(traffic: Traffic, messages: MessageCounts): void {
    this.#stream.messages = messages;
    this.#stream.traffic = traffic;
    // A call that was held has received its request already.
    traffic.receivedBytes += this.record.receivedBytes;
  }

  /** Announces work for this call: `end` or `fail` must follow. */
  beginWork(): void {
    this.#isWorking = true;
    this.#stream.beginWork();
  }

  /** Resolves when everything that was sent has left the call's queue, or the call is over. */
  whenDrained(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#isOver || this.isDrained) resolve();
      else this.#onDrained = resolve;
    });
  }

  /** Counts bytes that are kept for this call; negative when they are not kept any more. */
  hold(bytes: number): void {
    this.#stream.hold(bytes);
  }

  /** Sends the headers before the first message does. */
  sendHeaders(metadata: Metadata = NO_METADATA): void {
    if (this.#hasSentHeaders || this.#isOver) return;
    this.#hasSentHeaders = true;
    this.#stream.sendHeaders(RESPONSE, metadataFields(metadata));
  }

  /** Sends a framed message (message.ts). A function is called when there is room for its message. */
  send(message: Content): void {
    if (!this.#isOver && this.#stream.messages !== null) this.#stream.messages.sent += 1;
    this.sendPart(message);
  }

  /** Sends the beginning of a framed message, whose rest `send` gets. */
  sendPart(part: Content): void {
    if (this.#isOver) return;
    this.sendHeaders();
    if (typeof part !== "function") this.record.countSent(part.length);
    this.#stream.sendData(part);
  }

  /** Sends a message piece by piece. Later messages wait for it. */
  sendLong({ byteLength, pieces, release, isRepeatable = false }: LongMessage): void {
    if (this.#isOver) return release?.();
    const stream = this.#stream;
    if (stream.messages !== null) stream.messages.sent += 1;
    this.record.countSent(PREFIX_BYTES + byteLength);
    const iterator = pieces[Symbol.iterator]();
    const releases = (this.#releases ??= new Set());
    const finish = (): void => {
      if (!releases.delete(finish)) return;
      if (restBytes > 0) this.record.onAnswer?.(-restBytes);
      iterator.return?.();
      release?.();
    };
    releases.add(finish);
    let restBytes = byteLength;
    let hasPrefix = false;
    this.sendHeaders();
    stream.sendPieces(PREFIX_BYTES + byteLength, () => {
      if (!hasPrefix) {
        hasPrefix = true;
        return prefixOf(byteLength);
      }
      try {
        const piece = iterator.next();
        assert(piece.done !== true, "the pieces of a message are as long as announced");
        restBytes -= piece.value.length;
        if (restBytes === 0) finish();
        return piece.value;
      } catch (error) {
        const known = callErrorOf(error);
        if (known === null) throw error;
        this.abort(known, isRepeatable);
        return NO_DATA;
      }
    });
  }

  /**
   * Ends the call within a message, also after `end`, and drops what is queued. Only a loss of data is reported with its status. grpc-go
   * ignores a status within a message, so a reset asks it to repeat a call that has changed nothing. That call can fail before its message.
   */
  abort(error: GrpcError, isRepeatable: boolean): void {
    const stream = this.#stream;
    const isGo = this.header("user-agent")?.includes("grpc-go/") === true;
    if (isDataLoss(error) && !(isRepeatable && isGo)) {
      this.#cancel(error.status, false);
      stream.sendHeaders(NO_FIELDS, trailersOf(error), true);
    } else {
      const asksAgain = isRepeatable && error.status === STATUS.dataLoss;
      stream.reset(asksAgain ? ERROR.refusedStream : ERROR.internal, error.message);
    }
  }

  /** Sends a message that has no prefix yet and must stay as it is, and ends the call successfully. */
  reply(message: Uint8Array): void {
    if (!this.#isOver) {
      this.sendHeaders();
      PREFIX.writeUInt32BE(message.length, 1);
      if (!this.sendAtOnce(PREFIX, message)) sendMessage(this, message);
    }
    this.end();
  }

  /** Sends a framed message in two parts, after the headers. See `Stream.sendAtOnce`. */
  sendAtOnce(head: Uint8Array, rest: Uint8Array): boolean {
    const stream = this.#stream;
    if (this.#isOver || !stream.sendAtOnce(head, rest)) return false;
    this.record.countSent(head.length + rest.length);
    if (stream.messages !== null) stream.messages.sent += 1;
    return true;
  }

  /** Ends the call successfully. */
  end(trailers: Metadata = NO_METADATA): void {
    if (!this.#isOver) {
      this.sendHeaders();
      this.#over(STATUS.ok);
      this.#stream.sendTrailers(SUCCESS, metadataFields(trailers));
    }
    this.#reader?.giveBack();
    this.#finishWork();
  }

  /** Ends the call with an error. */
  fail(error: GrpcError): void {
    this.#finish(error);
    this.#finishWork();
  }

  /** Answers that the deadline has passed, while the call's handler may still work. */
  expire(): void {
    this.#finish(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
  }

  /** The messages that have arrived were handled: the client may send more. */
  allowMore(): void {
    if (this.#gzip?.isBusy !== true) this.#stream.allow();
  }

  headers(fields: readonly HeaderField[], isLast: boolean): void {
    checkTrailers(fields, isLast);
    this.data(NO_DATA, 0, 0, isLast);
  }

  data(bytes: Buffer, start: number, end: number, isLast: boolean): void {
    if (this.#isOver) return;
    this.record.receivedBytes += end - start;
    if (this.#stream.traffic !== null) this.#stream.traffic.receivedBytes += end - start;
    try {
      this.#reader?.read(bytes, start, end);
      if (!isLast || this.#isOver) return;
      if (this.#reader?.partialBytes !== 0)
        throw new GrpcError(STATUS.internal, "the call ended within a message");
      (this.#gzip ?? this.#handler)?.ended();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#refuse(error);
    }
  }

  drained(): void {
    this.#onDrained?.();
    if (!this.#isOver) this.#handler?.drained();
  }

  refuse(reason: string): void {
    this.#refuse(new GrpcError(STATUS.resourceExhausted, reason));
  }

  closed({ kind }: StreamEnd): void {
    if (this.#releases !== null) for (const finish of this.#releases) finish();
    if (!this.#isWorking) this.memory.releaseClaim();
    if (kind !== "complete") this.#cancel(STATUS.cancelled, kind === "lost");
  }

  #cancel(status: number, isLost: boolean): void {
    if (this.#isOver) return;
    const { onCancelled } = this;
    this.#over(status);
    this.#isLost = isLost;
    onCancelled?.();
    this.#handler?.cancelled();
  }

  #refuse(error: GrpcError): void {
    this.#finish(error);
    // A streaming handler still waits for messages.
    this.#handler?.cancelled();
  }

  #over(status: number): void {
    this.#isOver = true;
    this.#gzip?.close();
    // The handler may refer to the request, and the client may never read the answer.
    this.onCancelled = null;
    this.memory.callEnded();
    this.#onDrained?.();
    this.onEnded?.(status);
    this.record.request = null;
    this.record.decoded = null;
  }

  #finish(error: GrpcError): void {
    if (this.#isOver) return;
    this.#over(error.status);
    if (errors.hasTime) return this.#sendError(error);
    this.#isErrorQueued = true;
    this.#stream.beginWork();
    errors.add({
      run: () => {
        this.#sendError(error);
        this.#isErrorQueued = false;
        if (!this.#isWorking) this.#stream.finishWork();
      },
    });
  }

  #finishWork(): void {
    this.#isWorking = false;
    this.memory.workEnded(this.#releases !== null);
    if (!this.#isErrorQueued) this.#stream.finishWork();
  }

  #sendError(error: GrpcError): void {
    if (this.#stream.isClosed) return;
    const fields = trailersOf(error);
    // Without messages, headers and trailers are one.
    if (this.#hasSentHeaders) this.#stream.sendTrailers(NO_FIELDS, fields);
    else this.#stream.sendHeaders(RESPONSE, fields, true);
  }
}

function trailersOf({ status, message, trailers, reason }: GrpcError): readonly HeaderField[] {
  return [
    new HeaderField("grpc-status", String(status)),
    ...(message === "" ? [] : [new HeaderField("grpc-message", encodeStatusMessage(message))]),
    ...(reason === "" ? [] : [new HeaderField(REASON_TRAILER, reason)]),
    ...trailers,
  ];
}

/** Used by every `reply`. */
const PREFIX = Buffer.alloc(PREFIX_BYTES);
const NO_FIELDS: FixedFields = [];
const NO_METADATA: Metadata = [];
const NO_DATA = Buffer.alloc(0);
