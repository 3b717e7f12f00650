/**
 * One end of an HTTP/2 connection (RFC 9113), server or client. It follows the rules for frames and streams; the
 * listeners of the streams handle their content.
 *
 *   socket --> Inbox --> FrameReader --> this class --> HeaderDecoder --> Stream.listener
 *   socket <------------ FrameWriter <-- Outbox <------ HeaderEncoder <-- Stream.send...
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { describeSocketError } from "../socket-problem.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { Http2ConnectionOptions } from "./connection-options.ts";
import { FloodGuard, MIN_USEFUL_FRAME_BYTES } from "./flood-guard.ts";
import {
  checkFrame,
  checkPriority,
  ConnectionError,
  ERROR_CODE,
  FLAG,
  FRAME_TYPE,
  hasFlag,
  StreamError,
  withoutFramePadding,
  type Frame,
} from "./frame.ts";
import { FrameReader } from "./frame-reader.ts";
import { HeaderCollector, MAX_HEADER_LIST_BYTES } from "./header-collector.ts";
import { HeaderDecoder } from "./hpack/header-decoder.ts";
import { Inbox, type ParseFrames } from "./inbox.ts";
import { ReceiveWindow } from "./receive-window.ts";
import { LivenessMonitor } from "./liveness.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import { Outbox } from "./outbox.ts";
import { applySettings, defaultPeerSettings, grownWindow, MAX_WINDOW_BYTES, SETTING_ID } from "./settings.ts";
import {
  STREAM_COMPLETED,
  Stream,
  type StreamEndReason,
  type StreamListener,
  type StreamOwner,
} from "./stream.ts";
import { MAX_STREAM_ID, StreamTable } from "./stream-table.ts";

/** The connection preface, which a client sends before its first frame (RFC 9113 §3.4). */
export const PREFACE = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "latin1");

/** The estimated memory overhead of an open stream and its call. */
const STREAM_OVERHEAD_BYTES = 1024;

/** The size of an empty gRPC message. Smaller DATA frames count towards the flood limit. */
const EMPTY_GRPC_MESSAGE_BYTES = 5;

/** How long the socket stays open after the connection closes, to flush unsent bytes. */
const FLUSH_ON_CLOSE_TIMEOUT_MS = 1000;

export class Http2Connection implements StreamOwner {
  readonly receiveWindow: ReceiveWindow;
  readonly outbox: Outbox;
  readonly memory: MemoryAccount;
  /** How many open streams are idle multiplexer streams (client/multiplexer.ts). */
  idleMultiplexerCount = 0;
  readonly #socket: ByteStream;
  readonly #options: Http2ConnectionOptions;
  readonly #inbox: Inbox;
  readonly #reader = new FrameReader((frame) => this.#handleFrame(frame));
  readonly #headerCollector = new HeaderCollector();
  readonly #decoder = new HeaderDecoder(MAX_HEADER_LIST_BYTES);
  readonly #floodGuard = new FloodGuard();
  readonly #livenessMonitor: LivenessMonitor;
  readonly #peerSettings = defaultPeerSettings();
  readonly #streams: StreamTable;
  #hasReceivedPeerSettings = false;
  /** The highest accepted stream id. GOAWAY reports it, so that the client can safely retry later streams. */
  #lastAcceptedStreamId = 0;
  /** How many bytes of the client's connection preface have not arrived yet. */
  #prefaceBytesLeft: number;
  /** New streams are refused, and the connection closes when the last one has ended. */
  #isDraining = false;
  #isClosed = false;

  constructor(socket: ByteStream, options: Http2ConnectionOptions) {
    const isClient = options.role === "client";
    this.#socket = socket;
    this.#options = options;
    this.#streams = new StreamTable(isClient);
    // A connection that uses too much memory is closed with NO_ERROR. Clients would read ENHANCE_YOUR_CALM as a refusal
    // of their calls, although some of the calls may have been processed.
    this.memory = options.memory.openAccount((reason) => this.#drop(ERROR_CODE.none, reason));
    this.outbox = new Outbox(socket, this.#peerSettings, this.memory, options.scheduler ?? null, {
      onStreamEndSent: (stream) => this.#onLocalEnd(stream),
      onSendProgress: () => this.#floodGuard.allowMoreFramesAfterSend(),
      onBacklogOverflow: () => this.#drop(ERROR_CODE.enhanceYourCalm, "the peer does not read"),
    });
    this.receiveWindow = new ReceiveWindow(socket, this.outbox, this.#streams, this.memory, options);
    const parseFrames: ParseFrames = (bytes, at) => this.#parseFrames(bytes, at);
    // A client's read buffers are not freed, because a proxy relays views of them (`onRawBytes`).
    this.#inbox = new Inbox(socket, options.scheduler ?? null, this.memory, parseFrames, !isClient);
    this.#prefaceBytesLeft = isClient ? 0 : PREFACE.length;
    this.#livenessMonitor = new LivenessMonitor(
      // In-process connections have no handshake timeout: a delay only means that the CPU is busy.
      socket.isInProcess === true ? { ...options, handshakeTimeoutMs: Infinity } : options,
      () => this.outbox.ping(),
      (reason) => this.#end(ERROR_CODE.none, reason),
    );
    this.#sendPreface(isClient);
    socket.on("data", (bytes: Buffer) => this.receive(bytes));
    socket.on("end", () => this.#end(null, "the connection was lost"));
    socket.on("error", (error: Error) => this.#end(null, describeSocketError(error)));
    socket.on("close", () => this.#end(null, "the connection was lost"));
    declarePendingWork("bytes charged to no open stream", () => this.#bytesOutsideOpenStreams);
  }

  /** When bytes last arrived, on the clock of `performance.now()`. */
  get lastReceivedAtMs(): number {
    return this.#livenessMonitor.lastReceivedAtMs;
  }

  get streams(): Iterable<Stream> {
    return this.#streams;
  }

  /** Whether a client can open a new stream now. */
  get canOpenStream(): boolean {
    return (
      !this.#isDraining && this.#streams.countTowardStreamLimit < this.#peerSettings.maxConcurrentStreams
    );
  }

  /** Opens a stream; `canOpenStream` must be true. */
  openStream(listener: StreamListener): Stream {
    this.refreshRttIfIdle();
    const stream = this.#addStream(this.#streams.allocateLocalStreamId());
    stream.listener = listener;
    if (!this.#streams.hasUnusedIds) this.#startDraining();
    return stream;
  }

  refreshRttIfIdle(): void {
    if (this.#streams.countTowardStreamLimit === this.idleMultiplexerCount) this.outbox.pacer?.refreshRtt();
  }

  /** Refuses new streams, and closes the connection when the open ones have ended. */
  drain(): void {
    if (this.#isDraining) return;
    this.outbox.frames.appendGoAway(this.#lastAcceptedStreamId, ERROR_CODE.none, "");
    this.outbox.flushSoon();
    this.#startDraining();
  }

  /** Starts a graceful shutdown with two GOAWAY frames, so that streams already in transit are accepted (RFC 9113 §6.8). */
  announceDrain(): void {
    if (this.#isDraining) return;
    this.outbox.frames.appendGoAway(MAX_STREAM_ID, ERROR_CODE.none, "");
    this.outbox.ping(() => this.drain());
  }

  /** Closes the connection and all its streams. */
  close(reason: string): void {
    this.#end(ERROR_CODE.none, reason);
  }

  /**
   * Handles the socket's "data" events, and takes ownership of `bytes`. Call it directly only for bytes that were read
   * before this object existed.
   */
  receive(bytes: Buffer): void {
    this.#livenessMonitor.onDataReceived();
    this.#inbox.receive(bytes);
  }

  #parseFrames(bytes: Buffer, start: number): number {
    if (this.#isClosed) return bytes.length;
    const partialBytes = this.#partialFrameAndHeaderBytes;
    try {
      const end = this.#reader.parseBatchAndReturnOffset(
        bytes,
        this.#prefaceBytesLeft === 0 ? start : this.#readPreface(bytes),
      );
      if (this.#partialFrameAndHeaderBytes !== partialBytes)
        this.memory.charge(this.#partialFrameAndHeaderBytes - partialBytes);
      if (!this.#isClosed) this.receiveWindow.streamLimit.update();
      return end;
    } catch (error) {
      if (!(error instanceof ConnectionError)) throw error;
      this.#drop(error.code, error.message);
      return bytes.length;
    }
  }

  get #partialFrameAndHeaderBytes(): number {
    return this.#reader.partialRecordBytes + this.#headerCollector.partialHeaderBlockBytes;
  }

  // The implementation of StreamOwner.

  reset(stream: Stream, code: number, reason: string): void {
    this.outbox.frames.appendResetStream(stream.id, code);
    this.outbox.flushSoon();
    this.#closeStream(stream, { kind: "reset", code, reason });
  }

  /** The memory of partial frames, unsent bytes and ended calls. Open streams are left out, because members keep some for ever. */
  get #bytesOutsideOpenStreams(): number {
    if (this.#isClosed) return 0;
    return [...this.#streams].reduce(
      (rest, stream) => rest - stream.chargedMemoryBytes,
      this.memory.chargedBytes,
    );
  }

  chargeMemory(stream: Stream, bytes: number): void {
    if (stream.isClosed && !stream.isHandlerRunning) return;
    stream.chargedMemoryBytes += bytes;
    this.memory.charge(bytes);
  }

  onHandlerFinished(stream: Stream): void {
    if (!stream.isClosed) return;
    this.#streams.onHandlerFinishedAfterClose();
    this.memory.charge(-stream.chargedMemoryBytes);
  }

  // Handling of incoming frames.

  /** Checks the connection preface, and returns the offset of the first byte after it. */
  #readPreface(bytes: Buffer): number {
    const at = PREFACE.length - this.#prefaceBytesLeft;
    const byteLength = Math.min(this.#prefaceBytesLeft, bytes.length);
    if (bytes.compare(PREFACE, at, at + byteLength, 0, byteLength) !== 0) {
      throw new ConnectionError(ERROR_CODE.protocol, "this is not HTTP/2");
    }
    this.#prefaceBytesLeft -= byteLength;
    return byteLength;
  }

  #handleFrame(frame: Frame): void {
    // An earlier frame from the same socket read may have closed the connection.
    if (this.#isClosed) return;
    checkFrame(frame);
    this.#headerCollector.checkContinuationOrder(frame);
    if (!this.#hasReceivedPeerSettings && (frame.type !== FRAME_TYPE.settings || hasFlag(frame, FLAG.ack))) {
      throw new ConnectionError(ERROR_CODE.protocol, "the first frame must be SETTINGS");
    }
    try {
      this.#dispatch(frame);
    } catch (error) {
      if (!(error instanceof StreamError)) throw error;
      this.#resetStream(frame.streamId, error);
    }
  }

  #dispatch(frame: Frame): void {
    switch (frame.type) {
      case FRAME_TYPE.data:
        return this.#handleData(frame);
      case FRAME_TYPE.headers:
        return this.#handleHeaders(frame);
      case FRAME_TYPE.continuation:
        this.#floodGuard.chargeUselessFrames();
        return this.#handleHeaders(frame);
      case FRAME_TYPE.resetStream:
        return this.#handleResetStream(frame);
      case FRAME_TYPE.settings:
        return this.#handleSettings(frame);
      case FRAME_TYPE.ping:
        return this.#handlePing(frame);
      case FRAME_TYPE.goAway:
        return this.#handleGoAway(frame);
      case FRAME_TYPE.windowUpdate:
        return this.#handleWindowUpdate(frame);
      case FRAME_TYPE.pushPromise:
        throw new ConnectionError(ERROR_CODE.protocol, "PUSH_PROMISE, which we do not allow");
      case FRAME_TYPE.priority:
        this.#floodGuard.chargeUselessFrames();
        return checkPriority(frame);
      default:
        // Unknown types are extensions, which must be ignored (RFC 9113 §5.5).
        this.#floodGuard.chargeUselessFrames();
    }
  }

  #handleData(frame: Frame): void {
    const { streamId, payloadLength } = frame;
    const content = withoutFramePadding(frame);
    const isLast = hasFlag(frame, FLAG.endStream);
    this.receiveWindow.onDataReceived(payloadLength);
    if (content.payloadLength < EMPTY_GRPC_MESSAGE_BYTES && !isLast) this.#floodGuard.chargeUselessFrames();
    const stream = this.#streams.get(streamId);
    if (stream === undefined) {
      this.#streams.checkWasOpened(streamId);
      // Ignore DATA that the server sent before it learned that the call was cancelled.
      if (this.#options.role === "client") return;
    }
    if (stream === undefined || stream.isRemoteEnded) {
      throw new StreamError(ERROR_CODE.streamClosed, "data after the end of the stream");
    }
    stream.receiveWindowBytes -= payloadLength;
    if (stream.receiveWindowBytes < -this.receiveWindow.bytesAllowedBeyondWindow) {
      throw new StreamError(ERROR_CODE.flowControl, "more data than the window allows");
    }
    stream.isRemoteEnded = isLast;
    stream.listener?.onData(content.bytes, content.payloadStart, content.payloadEnd, isLast);
    this.#closeIfComplete(stream);
  }

  #handleHeaders(frame: Frame): void {
    const block = this.#headerCollector.add(frame);
    if (block === null) return;
    const { streamId } = block;
    const isLast = hasFlag(block, FLAG.endStream);
    // Decode even if the stream is refused: later header blocks depend on this one's changes to the HPACK table.
    const { fields, hpackSizeBytes, isAllowedInHttp2 } = this.#decoder.decode(
      block.bytes,
      block.payloadStart,
      block.payloadEnd,
    );
    const stream = this.#streams.get(streamId) ?? this.#acceptPeerStream(streamId);
    if (stream === null) return;
    if (stream.isRemoteEnded)
      throw new StreamError(ERROR_CODE.streamClosed, "headers after the end of the stream");
    if (hpackSizeBytes > MAX_HEADER_LIST_BYTES)
      throw new StreamError(ERROR_CODE.enhanceYourCalm, "the headers are too large");
    if (!isAllowedInHttp2) throw new StreamError(ERROR_CODE.protocol, "an invalid header field");
    stream.isRemoteEnded = isLast;
    stream.chargeMemory(hpackSizeBytes);
    if (stream.listener === null) this.#options.onIncomingStream?.(stream, fields, isLast);
    else stream.listener.onHeaders(fields, isLast);
    this.#closeIfComplete(stream);
  }

  /** Accepts a new stream on a server. On a client, returns null: the headers belong to a cancelled call. */
  #acceptPeerStream(streamId: number): Stream | null {
    if (this.#options.role === "client") {
      this.#streams.checkWasOpened(streamId);
      return null;
    }
    this.#streams.claimPeerStreamId(streamId);
    if (this.#isDraining) throw new StreamError(ERROR_CODE.refusedStream, "the server is shutting down");
    if (this.#streams.countTowardStreamLimit >= this.#options.maxStreams) {
      throw new StreamError(ERROR_CODE.refusedStream, "too many calls at once");
    }
    this.#lastAcceptedStreamId = streamId;
    return this.#addStream(streamId);
  }

  #handleResetStream({ streamId, bytes, payloadStart }: Frame): void {
    this.#floodGuard.chargeUselessFrames();
    const stream = this.#streams.get(streamId);
    if (stream === undefined) return this.#streams.checkWasOpened(streamId);
    const code = bytes.readUInt32BE(payloadStart);
    const reason = `the peer reset the stream with error code ${code}`;
    const isRefused = code === ERROR_CODE.refusedStream;
    this.#closeStream(stream, isRefused ? { kind: "refused", reason } : { kind: "reset", code, reason });
  }

  #handleSettings(frame: Frame): void {
    this.#floodGuard.chargeUselessFrames();
    if (hasFlag(frame, FLAG.ack)) {
      if (frame.payloadLength === 0) return this.receiveWindow.farWindow?.onSettingsAcknowledged();
      throw new ConnectionError(ERROR_CODE.frameSize, "an acknowledgement of SETTINGS with a payload");
    }
    const windowBefore = this.#peerSettings.initialWindowBytes;
    applySettings(this.#peerSettings, frame.payload);
    this.outbox.onPeerSettingsChanged();
    this.outbox.frames.appendFrame(FRAME_TYPE.settings, FLAG.ack, 0, NO_PAYLOAD);
    this.outbox.flushSoon();
    // The new window applies to open streams, too (RFC 9113 §6.9.2).
    const growth = this.#peerSettings.initialWindowBytes - windowBefore;
    if (growth !== 0) {
      this.#floodGuard.chargeForResizingStreamWindows(this.#streams.countTowardStreamLimit);
      for (const stream of this.#streams) {
        stream.sendWindowBytes = grownWindow(stream.sendWindowBytes, growth);
      }
      this.outbox.scheduleAll(this.#streams);
    }
    // The peer may have raised its limit on streams.
    if (this.#hasReceivedPeerSettings) return this.#options.onStreamFreed?.();
    this.#hasReceivedPeerSettings = true;
    this.#livenessMonitor.onHandshakeDone();
    this.#options.onReady?.();
  }

  #handlePing(frame: Frame): void {
    this.#floodGuard.chargeUselessFrames();
    if (hasFlag(frame, FLAG.ack)) this.outbox.onPingAck();
    else this.outbox.answerPing(frame.payload);
  }

  #handleGoAway({ payload }: Frame): void {
    if (payload.length < 8) throw new ConnectionError(ERROR_CODE.frameSize, "GOAWAY of a wrong size");
    this.#floodGuard.chargeUselessFrames();
    const lastStreamId = payload.readUInt32BE(0) & 0x7fff_ffff;
    this.#startDraining();
    if (this.#options.role === "server") return;
    for (const stream of this.#streams) {
      if (stream.id > lastStreamId)
        this.#closeStream(stream, { kind: "refused", reason: "the server is shutting down" });
    }
  }

  #handleWindowUpdate({ streamId, bytes, payloadStart }: Frame): void {
    const increment = bytes.readUInt32BE(payloadStart) & 0x7fff_ffff;
    if (increment < MIN_USEFUL_FRAME_BYTES) this.#floodGuard.chargeUselessFrames();
    if (streamId === 0) {
      if (increment === 0) throw new ConnectionError(ERROR_CODE.protocol, "WINDOW_UPDATE of 0");
      return this.outbox.growWindow(increment, this.#streams);
    }
    const stream = this.#streams.get(streamId);
    // Ignore a WINDOW_UPDATE that the peer sent before it learned that the stream was closed.
    if (stream === undefined) return this.#streams.checkWasOpened(streamId);
    if (increment === 0) throw new StreamError(ERROR_CODE.protocol, "WINDOW_UPDATE of 0");
    stream.sendWindowBytes += increment;
    if (stream.sendWindowBytes > MAX_WINDOW_BYTES)
      throw new StreamError(ERROR_CODE.flowControl, "the window is too large");
    if (stream.sendQueue.length > 0) this.outbox.scheduleStream(stream);
  }

  // Setup and teardown of streams and of the connection.

  #sendPreface(isClient: boolean): void {
    const { frames } = this.outbox;
    if (isClient) frames.appendBytes(PREFACE);
    frames.appendSettings([
      [SETTING_ID.enablePush, 0],
      [SETTING_ID.maxConcurrentStreams, this.receiveWindow.streamLimit.announced],
      [SETTING_ID.initialWindowBytes, this.receiveWindow.streamWindowBytes],
      [SETTING_ID.maxHeaderListBytes, MAX_HEADER_LIST_BYTES],
    ]);
    this.outbox.flushSoon();
    this.receiveWindow.onDataReceived(0);
  }

  #addStream(streamId: number): Stream {
    const stream = new Stream(this, streamId, this.#peerSettings.initialWindowBytes);
    this.#streams.add(stream);
    stream.chargeMemory(STREAM_OVERHEAD_BYTES);
    return stream;
  }

  /** Sends RST_STREAM in response to a stream error. */
  #resetStream(streamId: number, { code, message }: StreamError): void {
    this.#floodGuard.chargeUselessFrames();
    const stream = this.#streams.get(streamId);
    if (stream !== undefined) return this.reset(stream, code, message);
    this.outbox.frames.appendResetStream(streamId, code);
    this.outbox.flushSoon();
  }

  #onLocalEnd(stream: Stream): void {
    stream.isLocalEnded = true;
    this.#floodGuard.allowMoreFramesAfterSend();
    if (this.#options.role === "server" && !stream.isRemoteEnded) {
      // The response is complete, so tell the client to stop sending its request (RFC 9113 §8.1).
      this.outbox.frames.appendResetStream(stream.id, ERROR_CODE.none);
      this.#closeStream(stream, STREAM_COMPLETED);
    } else {
      this.#closeIfComplete(stream);
    }
  }

  #closeIfComplete(stream: Stream): void {
    if (stream.isLocalEnded && stream.isRemoteEnded) this.#closeStream(stream, STREAM_COMPLETED);
  }

  #closeStream(stream: Stream, end: StreamEndReason): void {
    if (stream.isClosed) return;
    stream.close();
    this.#streams.remove(stream);
    if (!stream.isHandlerRunning) this.memory.charge(-stream.chargedMemoryBytes);
    stream.listener?.onClosed(end);
    this.#options.onStreamFreed?.();
    if (this.#isDraining && this.#streams.isEmpty) this.#end(ERROR_CODE.none, SHUTDOWN_REASON);
  }

  #startDraining(): void {
    if (this.#isDraining) return;
    this.#isDraining = true;
    this.#options.onDraining?.();
    if (this.#streams.isEmpty) this.#end(ERROR_CODE.none, SHUTDOWN_REASON);
  }

  #drop(code: number, reason: string): void {
    if (!this.#isClosed) this.#options.onConnectionDropped?.(reason);
    this.#end(code, reason);
  }

  /** Closes the connection, with `code` in a GOAWAY frame. `code` is null if the peer is already gone. */
  #end(code: number | null, reason: string): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#livenessMonitor.close();
    if (code !== null) this.outbox.frames.appendGoAway(this.#lastAcceptedStreamId, code, reason);
    this.#startDraining();
    for (const stream of this.#streams) this.#closeStream(stream, { kind: "lost", reason });
    this.memory.close();
    this.#options.onClose?.(reason);
    this.outbox.close();
    if (this.#socket.destroyed) return;
    // Destroy the socket after a delay, in case the peer never reads the remaining bytes or never closes.
    const timer = setTimeout(() => this.#socket.destroy(), FLUSH_ON_CLOSE_TIMEOUT_MS);
    this.#socket.once("close", () => clearTimeout(timer));
  }
}

const NO_PAYLOAD = Buffer.alloc(0);
const SHUTDOWN_REASON = "the connection was shut down";
