/** The server's end of one gRPC call. */
import { assert } from "../../../base/assert.ts";
import { GzipRequests } from "./gzip-requests.ts";
import { ERROR } from "../http2/frame.ts";
import type { FixedFields } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { checkTrailers, valueOf } from "../http2/request-head.ts";
import type { Claim } from "../http2/room.ts";
import type { Content, MessageCounts, Stream, StreamEnd, StreamListener, Traffic } from "../http2/stream.ts";
import { MessageReader, PREFIX_BYTES, prefixOf, sendMessage, type MessageReceiver } from "../message.ts";
import { metadataFields, metadataOf, type Metadata } from "../metadata.ts";
import { callErrorOf, encodeStatusMessage, GrpcError, REASON_TRAILER, STATUS } from "../status.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { parseTimeout } from "../timeout.ts";
import { TurnQueue } from "./turn-queue.ts";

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
   * a good size. If taking one throws GrpcError, the call is reset.
   */
  readonly pieces: Iterable<Uint8Array>;
  /** Called once, when the last piece was taken, or the call has ended for any reason and no piece will be taken any more. */
  readonly release?: () => void;
  /** Whether the call has changed nothing. After DATA_LOSS, the reset then asks the client to repeat it: a reset has no explanation. */
  readonly isRepeatable?: boolean;
}

/** What a call takes beside its messages while it is served. A connection can have 1,024 served at a time, and all together 3,072. */
export const CALL_BYTES = 4096;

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
  /** Gets what `sentBytes` grows by. When a client gives up a long message, it gets the unsent rest as a negative number. */
  onAnswer: ((bytes: number) => void) | null = null;
  /** The one request of a call that has no others, from its arrival until `onEnded` has returned. */
  request: Buffer | null = null;
  /** A method that takes one request sets this if it uses no view of it after `end`. Another call then gets its buffer. */
  borrowsRequest = false;
  /** For `onEnded`: the code of a failure that the reply reports, and not the status. */
  replyError: string | null = null;
  /** Of messages with their prefixes. What is sent counts when it is handed over, however slowly the client reads. */
  receivedBytes = 0;
  sentBytes = 0;
  /** How often long work for this call has paused for other calls. */
  steps = 0;
  readonly connection: ByteStream;
  readonly #fields: readonly HeaderField[];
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
  /** See `claim`. */
  #claim: Claim | null = null;
  #onRoom: (() => void) | null = null;
  #onDrained: (() => void) | null = null;
  /** Of the long messages with pieces that are not taken yet; null: the call has sent none. */
  #releases: Set<() => void> | null = null;

  /** `fields` are the headers of the request. */
  constructor(connection: ByteStream, stream: Stream, fields: readonly HeaderField[]) {
    this.connection = connection;
    this.#stream = stream;
    this.#fields = fields;
    const timeout = valueOf(fields, "grpc-timeout");
    const timeoutMs = timeout === null ? null : parseTimeout(timeout);
    this.#deadlineMs = timeoutMs === null ? null : performance.now() + timeoutMs;
    const encoding = valueOf(fields, "grpc-encoding") ?? "identity";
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
    return valueOf(this.#fields, name);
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
  }

  /** Announces work for this call: `end` or `fail` must follow. */
  beginWork(): void {
    this.#isWorking = true;
    this.#stream.beginWork();
  }

  /** The request keeps the room in which it has arrived until `claim` is granted. */
  keepArrival(): void {
    this.#stream.keepsArrival = true;
  }

  /**
   * Claims room for serving the call, until it has been answered. Returns true if there is some now; otherwise `granted` follows, unless
   * the call fails first.
   */
  claim(bytes: number, waiter: { granted(): void }): boolean {
    const stream = this.#stream;
    this.#claim = stream.memory.serving.claim(bytes, () => {
      stream.releaseArrival();
      waiter.granted();
    });
    if (this.#claim.isGranted) stream.releaseArrival();
    return this.#claim.isGranted;
  }

  /** Gives back the room of `claim`. For a small call that waits long, so that thousands of them delay no other call. */
  releaseClaim(): void {
    this.#claim?.release();
  }

  /** For a request that waits long before `claim`. It gives back the room in which it has arrived, or keeps it only in its connection's share. */
  stepAside(keepsShare: boolean): void {
    if (keepsShare) return this.#stream.arrival?.makePrivate();
    this.#stream.releaseArrival();
    this.#gzip?.releaseRoom();
  }

  /** Resolves when there is room to gather what a long answer needs, or the call is over. The room lasts until the answer has left. */
  roomForAnswer(bytes: number): Promise<void> {
    return new Promise((resolve) => {
      this.#onRoom = resolve;
      if (this.#isOver || this.#stream.claimDeparture(bytes, resolve).isGranted) resolve();
      this.#stream.departure?.growTo(bytes);
    });
  }

  /**
   * Claims room for an answer that comes from elsewhere, until the call is closed. Returns whether there is some now; `roomForAnswer`
   * waits for it. From now on the client decides how long the call lasts, so its `keptBytes` delay no other client.
   */
  reserveAnswer(bytes: number, keptBytes: number): boolean {
    if (this.#isOver) return false;
    const stream = this.#stream;
    stream.keepsDeparture = true;
    const departure = (stream.departure ??= stream.memory.leaving.claim(bytes, () => this.#onRoom?.()));
    departure.resize(bytes);
    this.#claim?.makePrivate();
    this.#claim?.resize(CALL_BYTES + keptBytes);
    return departure.isGranted;
  }

  /** Claims room for one of many messages that come from elsewhere. The caller must release it. */
  claimMessage(bytes: number, onGranted: () => void): Claim {
    return this.#stream.claimLeaving(bytes, onGranted);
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
    if (typeof part !== "function") this.#countSent(part.length);
    this.#stream.sendData(part);
  }

  /** Sends a message piece by piece. Later messages wait for it. */
  sendLong({ byteLength, pieces, release, isRepeatable = false }: LongMessage): void {
    if (this.#isOver) return release?.();
    const stream = this.#stream;
    if (stream.messages !== null) stream.messages.sent += 1;
    this.#countSent(PREFIX_BYTES + byteLength);
    const iterator = pieces[Symbol.iterator]();
    const releases = (this.#releases ??= new Set());
    const finish = (): void => {
      if (!releases.delete(finish)) return;
      if (restBytes > 0) this.onAnswer?.(-restBytes);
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
        const asksAgain = isRepeatable && known.status === STATUS.dataLoss;
        stream.reset(asksAgain ? ERROR.refusedStream : ERROR.internal, known.message);
        return NO_DATA;
      }
    });
  }

  /** Sends a message that has no prefix yet and must stay as it is, and ends the call successfully. */
  reply(message: Uint8Array): void {
    if (!this.#isOver) {
      const stream = this.#stream;
      this.sendHeaders();
      PREFIX.writeUInt32BE(message.length, 1);
      if (!stream.sendAtOnce(PREFIX, message)) sendMessage(this, message);
      else {
        this.#countSent(PREFIX_BYTES + message.length);
        if (stream.messages !== null) stream.messages.sent += 1;
      }
    }
    this.end();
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
    this.receivedBytes += end - start;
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
    if (!this.#isWorking) this.#claim?.release();
    if (kind === "complete" || this.#isOver) return;
    const { onCancelled } = this;
    this.#over(STATUS.cancelled);
    this.#isLost = kind === "lost";
    onCancelled?.();
    this.#handler?.cancelled();
  }

  #countSent(bytes: number): void {
    this.sentBytes += bytes;
    this.onAnswer?.(bytes);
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
    this.#onRoom?.();
    this.#onDrained?.();
    this.onEnded?.(status);
    this.request = null;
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
    const { unsentBytes, keepsDeparture } = this.#stream;
    if (unsentBytes === 0 || this.#releases !== null || keepsDeparture) this.#claim?.release();
    else {
      // A client that does not read the answers that exist already cannot ask for more.
      this.#claim?.makePrivate();
      this.#claim?.resize(unsentBytes);
    }
    if (!this.#isErrorQueued) this.#stream.finishWork();
  }

  #sendError({ status, message, trailers, reason }: GrpcError): void {
    if (this.#stream.isClosed) return;
    const fields = [
      new HeaderField("grpc-status", String(status)),
      ...(message === "" ? [] : [new HeaderField("grpc-message", encodeStatusMessage(message))]),
      ...(reason === "" ? [] : [new HeaderField(REASON_TRAILER, reason)]),
      ...trailers,
    ];
    // Without messages, headers and trailers are one.
    if (this.#hasSentHeaders) this.#stream.sendTrailers(NO_FIELDS, fields);
    else this.#stream.sendHeaders(RESPONSE, fields, true);
  }
}

/** Used by every `reply`. */
const PREFIX = Buffer.alloc(PREFIX_BYTES);
const NO_FIELDS: FixedFields = [];
const NO_METADATA: Metadata = [];
const NO_DATA = Buffer.alloc(0);
