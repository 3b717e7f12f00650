/**
 * The sending half of an HTTP/2 connection. Frames are batched into about one socket write per event loop turn, because
 * each write costs a system call and wakes the peer. Data and trailers stay in their stream's queue until flow control
 * (RFC 9113 §5.2) and the socket allow sending.
 */
import type { ByteChain } from "../../../base/byte-chain.ts";
import { returnBufferOfChunk } from "../spare-buffers.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { Task, FairScheduler } from "../server/turn-queue.ts";
import { DEFAULT_MAX_FRAME_BYTES, FLAG, FRAME_TYPE, FRAME_HEADER_BYTES } from "./frame.ts";
import { MIN_USEFUL_FRAME_BYTES } from "./flood-guard.ts";
import { FrameWriter } from "./frame-writer.ts";
import { MAX_SMALL_SLOT_BYTES } from "../gate.ts";
import { HeaderEncoder, type CacheableHeaders } from "./hpack/header-encoder.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import { UploadPacer, type UploadProgressListener } from "./pacer.ts";
import { PendingChunk } from "../pending-chunk.ts";
import { DEFAULT_WINDOW_BYTES, grownWindow, type PeerSettings } from "./settings.ts";
import type { OutgoingData, Stream } from "./stream.ts";
import { flushQueue, scheduleFlush } from "./flush-queue.ts";

/** The limit on data per socket write. More would only wait in memory, and delay other connections. */
const MAX_WRITE_BYTES = 256 * 1024;

/** A connection may put this many bytes into one socket write. For more, it needs a time slice from `FairScheduler`. */
const MAX_BYTES_BYPASSING_SCHEDULER = 16 * 1024;

/** The largest slot that a message takes before it is built. One of its chunks may hold a whole large value. */
const MAX_MESSAGE_SLOT_BYTES = 1024 * 1024;

/** The bytes that one stream may send before the next stream's turn, so that large responses do not hold up small ones. */
const STREAM_FAIR_SHARE_BYTES = 64 * 1024;

/** How long `answerPing` delays an ack. It is far below any keepalive timeout. */
const PING_ACK_DELAY_MS = 25;

/**
 * grpc-go sends a PING with this payload to decide whether to grow its window. Each ack prompts its next PING, which
 * costs CPU time. If little data is flowing, the window need not grow, so the ack is delayed by an extra
 * BDP_PING_ACK_DELAY_MS.
 */
const GRPC_GO_BDP_PING = Buffer.from([2, 4, 16, 16, 9, 14, 7, 7]);
const BDP_PING_ACK_DELAY_MS = 100;

const PING_PAYLOAD = Buffer.alloc(8);

/**
 * The limit on buffered control frames for a peer that does not read. Such frames are small, so only a deliberate flood
 * reaches it (CVE-2019-9512).
 */
const MAX_FRAME_BACKLOG_BYTES = 256 * 1024;

/** Frames are normally flushed at the end of the turn. With this many bytes buffered, `trySendData` may flush sooner. */
const EARLY_FLUSH_BYTES = 1024;

export interface OutboxListener {
  /** Called when the stream's last frame has been written. */
  onStreamEndSent(stream: Stream): void;
  /** Called when a whole message, or a substantial part of a large one, has been sent. */
  onSendProgress(): void;
  /** Called when too many control frames have piled up for a peer that does not read. */
  onBacklogOverflow(): void;
}

export class Outbox implements Task {
  /** The frames for the next socket write. A caller may append a control frame directly, and must then call `flushSoon`. */
  readonly frames = new FrameWriter();
  /** Limits the data in flight. If null, data is sent as fast as the socket accepts it. */
  pacer: UploadPacer | null = null;

  readonly #socket: ByteStream;
  readonly #peerSettings: PeerSettings;
  readonly #memory: MemoryAccount;
  readonly #listener: OutboxListener;
  readonly #encoder = new HeaderEncoder();
  /** Streams whose queues may have something that can be sent. */
  readonly #readyStreams: Stream[] = [];
  readonly #scheduler: FairScheduler | null;
  #timeSliceState: "none" | "awaited" | "own" = "none";
  readonly #flushCallback = (): void => this.#flushNow();
  readonly #flushIfLarge = (): void => {
    if (this.frames.length >= EARLY_FLUSH_BYTES) this.#writeFrames();
  };
  /** The connection-level send window. */
  #sendWindowBytes = DEFAULT_WINDOW_BYTES;
  #isSending = false;
  #isFlushDue = false;
  /** The payload of the peer's PING whose ack is being delayed, or null. */
  #peerPingToAck: Buffer | null = null;
  /** The data bytes sent since the peer's PING in `#peerPingToAck` arrived. */
  #bytesSincePing = 0;
  /** One callback for each PING that the peer has not acknowledged, oldest first. */
  readonly #pingAckCallbacks: (() => void)[] = [];
  /** The bytes of DATA frames that were buffered since the last flush. */
  #bytesSinceFlush = 0;
  /** 0 while the socket accepts more data. While the socket is full, the size of the write that filled it. */
  #bytesAwaitingSocketDrain = 0;
  #isClosed = false;

  constructor(
    socket: ByteStream,
    peer: PeerSettings,
    memory: MemoryAccount,
    turns: FairScheduler | null,
    listener: OutboxListener,
  ) {
    this.#scheduler = turns;
    this.#socket = socket;
    this.#peerSettings = peer;
    this.#memory = memory;
    this.#listener = listener;
    socket.on("drain", () => {
      this.#memory.chargeUnsent(-this.#bytesAwaitingSocketDrain);
      this.#bytesAwaitingSocketDrain = 0;
      this.flushSoon();
      this.sendReadyStreams();
    });
  }

  /** Enables pacing: messages are sent strictly in order, and large ones only as fast as the peer reads them. */
  enablePacing(listener: UploadProgressListener): void {
    this.pacer = new UploadPacer(
      {
        ping: (onAnswer) => this.ping(onAnswer),
        writeNow: () => this.#writeFrames(),
        resumeSending: () => this.sendReadyStreams(),
      },
      listener,
    );
  }

  /** Applies new settings of the peer. */
  onPeerSettingsChanged(): void {
    this.#encoder.resizeTable(this.#peerSettings.headerTableBytes);
  }

  sendHeaders(
    stream: Stream,
    fixed: CacheableHeaders,
    others: readonly HeaderField[],
    isLast: boolean,
  ): void {
    const block = this.#encoder.encode(fixed, others);
    this.frames.appendHeaders(stream.id, block, isLast, this.#peerSettings.maxFrameBytes);
    this.flushSoon();
    if (isLast) this.#listener.onStreamEndSent(stream);
  }

  /** Whether a small frame can be buffered right away: no stream is queued before it, and the current write is not full. */
  get canSendNow(): boolean {
    return (
      this.#readyStreams.length === 0 &&
      !this.#mustPause &&
      this.#bytesSinceFlush < MAX_BYTES_BYPASSING_SCHEDULER
    );
  }

  /**
   * Buffers `head` and `rest` as one DATA frame. The stream's queue must be empty. Returns false if the frame is too
   * large or cannot be sent now.
   */
  trySendData(stream: Stream, head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    const byteLength = head.length + rest.length;
    if (
      !this.canSendNow ||
      byteLength > Math.min(stream.sendWindowBytes, this.#sendWindowBytes, DEFAULT_MAX_FRAME_BYTES) ||
      this.pacer?.canSendUnpaced(byteLength) === false
    )
      return false;
    this.pacer?.recordSent(byteLength, true);
    this.frames.appendData(stream.id, head, rest);
    this.#accountForData(stream, byteLength, true);
    // One turn can produce responses for many connections. If the previous response was for another connection, flush
    // that connection now, provided that it has buffered EARLY_FLUSH_BYTES. Its client can read while this turn
    // continues.
    const queue = flushQueue.get();
    if (queue.flushLastUsedOutbox !== this.#flushIfLarge) queue.flushLastUsedOutbox?.();
    queue.flushLastUsedOutbox = this.#flushIfLarge;
    return true;
  }

  /** Schedules a stream that has new data or a larger window. */
  scheduleStream(stream: Stream): void {
    this.#enqueueStream(stream);
    this.sendReadyStreams();
  }

  /** Schedules a stream for the end of this turn. */
  scheduleStreamSoon(stream: Stream): void {
    this.#enqueueStream(stream);
    this.flushSoon();
  }

  /** Whether the connection's window or its socket is full. */
  get isBlockedByPeer(): boolean {
    return this.#sendWindowBytes <= 0 || this.#bytesAwaitingSocketDrain > 0;
  }

  /**
   * Applies a connection-level WINDOW_UPDATE. The streams are rescheduled only if the window was empty, because
   * scanning them at every update would let a flood of updates stall the server.
   */
  growWindow(increment: number, streams: Iterable<Stream>): void {
    const wasEmpty = this.#sendWindowBytes === 0;
    this.#sendWindowBytes = grownWindow(this.#sendWindowBytes, increment);
    if (wasEmpty) this.scheduleAll(streams);
  }

  /** Schedules every stream that has queued data, after a window has grown. */
  scheduleAll(streams: Iterable<Stream>): void {
    for (const stream of streams) if (stream.sendQueue.length > 0) this.#enqueueStream(stream);
    this.sendReadyStreams();
  }

  /**
   * Sends data when the fair scheduler picks this connection. The socket write is done here, so that the scheduler
   * counts its time.
   */
  run(): void {
    this.#timeSliceState = "own";
    this.sendReadyStreams();
    if (this.#timeSliceState === "own") this.#timeSliceState = "none";
    this.#flushNow();
  }

  /** Buffers frames from the ready streams in round-robin order, up to the size limit of one socket write. */
  sendReadyStreams(): void {
    // A stream's callback may queue more data and re-enter this method. The loop that is already running sends that
    // data.
    if (this.#isSending) return;
    this.#isSending = true;
    // Round-robin: a stream with more to send goes to the back of the queue.
    while (
      this.#readyStreams.length > 0 &&
      !this.#mustPause &&
      (this.#bytesSinceFlush < MAX_BYTES_BYPASSING_SCHEDULER || this.#acquireTimeSlice())
    ) {
      const stream = this.#readyStreams.shift();
      if (stream === undefined) break;
      stream.isQueuedForSend = false;
      if (!this.#sendFairShareOfStream(stream)) continue;
      // Streams normally take turns. But a leader sends AppendEntries on connections that have a pacer, and a follower
      // rejects entries that arrive out of order. So with a pacer, finish this stream before the next.
      if (this.pacer === null) this.#enqueueStream(stream);
      else this.#enqueueStreamAtFront(stream);
    }
    this.#isSending = false;
    if (this.#bytesSinceFlush >= this.#maxWriteBytes && !this.#memory.isHighPriorityConnection)
      this.#scheduler?.pauseAfterBulkWork();
  }

  /** Schedules a socket write of the buffered frames at the end of this turn of the event loop. */
  flushSoon(): void {
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    scheduleFlush(this.#flushCallback);
  }

  /**
   * Acknowledges a PING after a delay, or when the next PING arrives. grpc-go sends a PING whenever it receives data
   * and has no PING outstanding. With prompt acks, every response would therefore cause another PING and another ack.
   */
  answerPing(payload: Uint8Array): void {
    if (this.#peerPingToAck === null) setTimeout(() => this.#onPingAckTimer(), PING_ACK_DELAY_MS);
    else this.#acknowledgePing();
    this.#peerPingToAck = Buffer.from(payload);
    this.#bytesSincePing = 0;
  }

  #onPingAckTimer(): void {
    const canWait =
      this.#bytesSincePing < DEFAULT_WINDOW_BYTES / 2 &&
      this.#peerPingToAck?.equals(GRPC_GO_BDP_PING) === true;
    if (canWait) setTimeout(() => this.#acknowledgePing(), BDP_PING_ACK_DELAY_MS);
    else this.#acknowledgePing();
  }

  /** Sends a PING. When `onAnswer` is called, the peer has seen all earlier frames. */
  ping(onAnswer: () => void = (): void => {}): void {
    this.#pingAckCallbacks.push(onAnswer);
    this.frames.appendFrame(FRAME_TYPE.ping, 0, 0, PING_PAYLOAD);
    this.flushSoon();
  }

  onPingAck(): void {
    this.#pingAckCallbacks.shift()?.();
  }

  #acknowledgePing(): void {
    if (this.#peerPingToAck !== null)
      this.frames.appendFrame(FRAME_TYPE.ping, FLAG.ack, 0, this.#peerPingToAck);
    this.#peerPingToAck = null;
    this.flushSoon();
  }

  /** Writes the buffered frames, and closes the sending side of the socket. */
  close(): void {
    this.#isClosed = true;
    if (this.#socket.destroyed) return;
    if (this.frames.length > 0) this.#socket.write(this.frames.take());
    this.#socket.end();
  }

  #enqueueStream(stream: Stream): void {
    if (!stream.isQueuedForSend) this.#readyStreams.push(stream);
    stream.isQueuedForSend = true;
  }

  #enqueueStreamAtFront(stream: Stream): void {
    stream.isQueuedForSend = true;
    this.#readyStreams.unshift(stream);
  }

  get #maxWriteBytes(): number {
    return Math.min(MAX_WRITE_BYTES, this.#memory.budget.maxUnsentBytesPerSocket);
  }

  get #mustPause(): boolean {
    return (
      this.pacer?.mustPause === true ||
      this.#bytesAwaitingSocketDrain > 0 ||
      this.#bytesSinceFlush >= this.#maxWriteBytes ||
      this.#timeSliceState === "awaited" ||
      this.#isClosed
    );
  }

  /** Returns whether the connection may do heavy work now. Otherwise queues it in the scheduler, which later calls `run`. */
  #acquireTimeSlice(): boolean {
    if (
      this.#scheduler === null ||
      this.#timeSliceState === "own" ||
      this.#memory.isHighPriorityConnection ||
      this.#scheduler.canRunNow
    )
      return true;
    if (this.#timeSliceState === "none") this.#scheduler.add(this, this);
    this.#timeSliceState = "awaited";
    return false;
  }

  /** Lets other connections run before this stream continues. To ask for this pause, a slow producer returns an empty chunk. */
  #yieldToScheduler(stream: Stream, turns: FairScheduler): void {
    this.#enqueueStream(stream);
    if (this.#timeSliceState !== "awaited") turns.add(this, this);
    this.#timeSliceState = "awaited";
  }

  #awaitChunk(stream: Stream, { source }: PendingChunk): void {
    stream.isAwaitingChunk = true;
    source.startFetch(
      () => !stream.isClosed,
      () => {
        stream.isAwaitingChunk = false;
        if (!stream.isClosed) this.scheduleStream(stream);
      },
    );
  }

  /**
   * Reserves memory and a time slice for the stream's next chunk. Returns false if the stream must wait, in which case
   * it is rescheduled later.
   */
  #tryReserveMemoryAndTimeSlice(stream: Stream, next: OutgoingData): boolean {
    // Only a message's first chunk waits for memory. A wait in mid-message could deadlock, as `#finishChunk` explains.
    if (!next.hasSentChunk && !this.#hasSlotForMessage(stream, next)) return false;
    if (this.#acquireTimeSlice()) return true;
    this.#enqueueStream(stream);
    return false;
  }

  /** Returns whether the stream may build the message. If not, it has asked the gate for a slot. */
  #hasSlotForMessage(stream: Stream, { produceNextChunk, bytesInRemainingChunks }: OutgoingData): boolean {
    if (stream.messageSlot !== null) return stream.messageSlot.isGranted;
    const isSizeKnown = produceNextChunk !== null;
    const chunkBytes = isSizeKnown
      ? Math.min(MAX_MESSAGE_SLOT_BYTES, bytesInRemainingChunks)
      : MAX_SMALL_SLOT_BYTES;
    const work = stream.workSlot?.isGranted === true ? stream.workSlot : null;
    if (work !== null && (work.isLarge || !isSizeKnown || chunkBytes <= work.bytes)) return true;
    // The holders of small slots must not wait for further small slots, or they could all wait for each other.
    const isLarge = work !== null || chunkBytes > MAX_SMALL_SLOT_BYTES;
    const onGranted = (): void => this.scheduleStreamSoon(stream);
    stream.messageSlot = this.#memory.gate.takeSlot(stream, { keptBytes: 0, chunkBytes }, onGranted, isLarge);
    return stream.messageSlot.isGranted;
  }

  /** Sends about STREAM_FAIR_SHARE_BYTES of a stream. Returns false if it has nothing more to send, or is blocked. */
  #sendFairShareOfStream(stream: Stream): boolean {
    for (let turnBytes = 0; turnBytes < STREAM_FAIR_SHARE_BYTES;) {
      const next = stream.sendQueue[0];
      if (next === undefined) return false;
      if (next.kind === "trailers") {
        stream.sendQueue.shift();
        this.sendHeaders(stream, next.fixedFields, next.extraFields, true);
        return false;
      }
      if (this.pacer?.mustPause === true) return true;
      const sentBytes = this.#sendData(stream, next);
      if (sentBytes === null) return false;
      turnBytes += sentBytes;
    }
    return true;
  }

  /** Sends a DATA frame. Returns its size, or null if it has to wait for a window or for memory. */
  #sendData(stream: Stream, next: OutgoingData): number | null {
    const windowBytes = Math.max(
      0,
      Math.min(stream.sendWindowBytes, this.#sendWindowBytes, STREAM_FAIR_SHARE_BYTES),
    );
    // Wait for the flow-control window before encoding a response, which saves memory. An empty DATA frame needs no
    // window.
    if (windowBytes === 0 && (typeof next.content === "function" || next.content.length > 0)) return null;
    if (typeof next.content === "function") {
      if (stream.isAwaitingChunk || !this.#tryReserveMemoryAndTimeSlice(stream, next)) return null;
      next.content = next.content();
      if (stream.isClosed) return null;
      if (next.content instanceof PendingChunk && next.produceNextChunk !== null) {
        this.#awaitChunk(stream, next.content);
        next.content = next.produceNextChunk;
        return null;
      }
      if (next.content.length === 0 && next.produceNextChunk !== null && this.#scheduler !== null) {
        next.content = next.produceNextChunk;
        this.#yieldToScheduler(stream, this.#scheduler);
        return null;
      }
      next.bytesInRemainingChunks -= next.content.length;
      stream.chargeUnsentBytes(next.content.length);
      (stream.messageSlot ?? stream.workSlot)?.coverChunk(next.content.length);
    }
    const { content, sentBytes } = next;
    const pacedBytes = this.pacer?.allowedFrameBytes(content.length - sentBytes) ?? windowBytes;
    const end = Math.min(
      content.length,
      sentBytes + Math.min(windowBytes, pacedBytes, this.#peerSettings.maxFrameBytes),
    );
    const isComplete = end === content.length;
    const isLast = isComplete && next.endsStream;
    if (!isComplete && this.frames.length < MAX_BYTES_BYPASSING_SCHEDULER)
      this.#growWriteBuffer(
        stream,
        Math.min(content.length - sentBytes, this.pacer === null ? Infinity : pacedBytes),
      );
    this.frames.appendDataSlice(isLast ? FLAG.endStream : 0, stream.id, content, sentBytes, end);
    const byteLength = end - sentBytes;
    next.sentBytes = end;
    this.pacer?.recordSent(byteLength, isComplete);
    this.#accountForData(stream, byteLength, isComplete);
    if (isComplete) this.#finishChunk(stream, next, content.length);
    return byteLength;
  }

  /** Accounts for a buffered DATA frame. `isComplete` says that it ends a message or a chunk. */
  #accountForData(stream: Stream, byteLength: number, isComplete: boolean): void {
    this.flushSoon();
    if (stream.trafficCounters !== null) stream.trafficCounters.sentBytes += byteLength;
    stream.sendWindowBytes -= byteLength;
    this.#sendWindowBytes -= byteLength;
    this.#bytesSinceFlush += byteLength;
    this.#bytesSincePing += byteLength;
    if (!isComplete && byteLength < MIN_USEFUL_FRAME_BYTES) return;
    stream.sentDataFrameCount += 1;
    this.#memory.hasPeerReadDataSinceStallCheck = true;
    this.#listener.onSendProgress();
  }

  /** Preallocates the write buffer for the unsent part of a chunk (`restBytes`), up to what one socket write can carry. */
  #growWriteBuffer(stream: Stream, restBytes: number): void {
    const bytes = Math.min(
      restBytes,
      stream.sendWindowBytes,
      this.#sendWindowBytes,
      this.#maxWriteBytes + STREAM_FAIR_SHARE_BYTES,
    );
    this.frames.reserve(
      bytes + Math.ceil(bytes / this.#peerSettings.maxFrameBytes) * FRAME_HEADER_BYTES + 64,
    );
  }

  /**
   * Advances past a sent chunk. The stream keeps its slot until the message is complete, to avoid a
   * deadlock. Suppose that stream B took the memory of stream A in mid-message. A would wait for B to finish, but the
   * peer may not read B until it has the rest of A.
   */
  #finishChunk(stream: Stream, next: OutgoingData, byteLength: number): void {
    stream.chargeUnsentBytes(-byteLength);
    if (next.produceNextChunk !== null) returnBufferOfChunk(next.content);
    if (next.produceNextChunk !== null && next.bytesInRemainingChunks > 0) {
      next.content = next.produceNextChunk;
      next.sentBytes = 0;
      next.hasSentChunk = true;
      return;
    }
    stream.sendQueue.shift();
    stream.releaseMessageSlot();
    if (next.endsStream) this.#listener.onStreamEndSent(stream);
    else if (stream.sendQueue.length === 0) stream.listener?.onDrained();
  }

  #flushNow(): void {
    this.#isFlushDue = false;
    this.#bytesSinceFlush = 0;
    flushQueue.get().flushLastUsedOutbox = null;
    if (this.#isClosed || this.#socket.destroyed) return;
    if (this.#bytesAwaitingSocketDrain > 0) {
      if (this.frames.length > MAX_FRAME_BACKLOG_BYTES) this.#listener.onBacklogOverflow();
      return;
    }
    this.#writeFrames();
    this.sendReadyStreams();
  }

  #writeFrames(): void {
    const { length } = this.frames;
    if (length === 0 || this.#isClosed || this.#socket.destroyed || this.#bytesAwaitingSocketDrain > 0)
      return;
    if (this.frames.writeTo(this.#socket)) return;
    this.#bytesAwaitingSocketDrain = length;
    this.#memory.chargeUnsent(length);
  }
}
