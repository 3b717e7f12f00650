import type { ByteChain } from "../../../base/byte-chain.ts";
import type { Slot, SlotSize, SlotStream } from "../gate.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { CacheableHeaders } from "./hpack/header-encoder.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import type { MemoryReservation } from "./memory-semaphore.ts";

/** How a stream ended. */
export type StreamEndReason =
  /** Both sides have sent everything. */
  | { readonly kind: "complete" }
  /** The peer certainly did not process the request: it refused the stream, or was shutting down. */
  | { readonly kind: "refused"; readonly reason: string }
  /** One side reset the stream, with this error code. */
  | { readonly kind: "reset"; readonly code: number; readonly reason: string }
  /** The connection was lost. */
  | { readonly kind: "lost"; readonly reason: string };

export const STREAM_COMPLETED: StreamEndReason = { kind: "complete" };

/** Receives a stream's events. `onClosed` is always the last one. */
export interface StreamListener {
  /** Called with the headers, and a second time with the trailers. */
  onHeaders(fields: readonly HeaderField[], isLast: boolean): void;
  /**
   * Called with `bytes[start..end)`, a range of the socket's read buffer. A server frees that buffer, so its listeners
   * must copy what they keep. `Stream.replenishWindow` lets the peer send more.
   */
  onData(bytes: Buffer, start: number, end: number, isLast: boolean): void;
  /** Called when the send queue has become empty. */
  onDrained(): void;
  /** Called when there is no memory for the incoming message. The listener must end the stream. */
  refuseForLackOfMemory?(reason: string): void;
  /** Called when the peer does not read, and others need the stream's slot. The listener must end the stream at once. */
  abortUnread?(): void;
  /** Called once, when the stream has closed. */
  onClosed(end: StreamEndReason): void;
}

/** Bytes to send, or a function that produces them once flow control, the socket and the memory budget allow it. */
export type BytesOrProducer = Uint8Array | (() => Uint8Array);

/** Data to send. It may also be a chain of buffers, which are copied directly into the frames. */
export type OutgoingContent = BytesOrProducer | ByteChain;

export interface OutgoingData {
  readonly kind: "data";
  content: OutgoingContent;
  sentBytes: number;
  readonly endsStream: boolean;
  /** Produces the message's next chunk. Null if `content` is the whole message. */
  readonly produceNextChunk: (() => Uint8Array) | null;
  /** The total size of the chunks not produced yet. */
  bytesInRemainingChunks: number;
  /** Whether the first chunk has been sent. */
  hasSentChunk: boolean;
}

export interface OutgoingTrailers {
  readonly kind: "trailers";
  readonly fixedFields: CacheableHeaders;
  readonly extraFields: readonly HeaderField[];
}

/** Counters of message bytes, which several streams may share. */
export interface TrafficCounters {
  sentBytes: number;
  receivedBytes: number;
}

/** Counts complete messages. Several streams may add to the same counters. */
export interface MessageCounts {
  sent: number;
  received: number;
}

/** The parts of the HTTP/2 connection that a Stream uses. */
export interface StreamOwner {
  readonly receiveWindow: {
    readonly streamWindowBytes: number;
    readonly deadlockBreaker: { recordProgress(): void };
    reserveForMessage(stream: Stream): void;
    sendWindowUpdate(streamId: number, increment: number): void;
  };
  readonly outbox: {
    readonly canSendNow: boolean;
    readonly isBlockedByPeer: boolean;
    sendHeaders(
      stream: Stream,
      fixed: CacheableHeaders,
      others: readonly HeaderField[],
      isLast: boolean,
    ): void;
    trySendData(stream: Stream, head: Uint8Array, rest: Uint8Array | ByteChain): boolean;
    scheduleStream(stream: Stream): void;
    scheduleStreamSoon(stream: Stream): void;
    ping(onAnswer: () => void): void;
  };
  readonly memory: MemoryAccount;
  reset(stream: Stream, code: number, reason: string): void;
  /** Charges `bytes` to the stream and its connection, or releases them if negative. */
  chargeMemory(stream: Stream, bytes: number): void;
  /** Called when the stream's handler has finished. */
  onHandlerFinished(stream: Stream): void;
}

/** One HTTP/2 stream: the state shared between a connection and the call that it carries. */
export class Stream implements SlotStream {
  readonly id: number;
  listener: StreamListener | null = null;
  /** How much the peer allows us to send. Below 0 if the peer made its window smaller. */
  sendWindowBytes: number;
  /** How much we allow the peer to send. */
  receiveWindowBytes: number;
  /** Data and trailers that wait for windows or for the socket, in order. */
  readonly sendQueue: (OutgoingData | OutgoingTrailers)[] = [];
  /** Whether the stream is in the outbox's queue of streams that have data to send. */
  isQueuedForSend = false;
  /** Whether the first message in `sendQueue` waits for the source of a PendingChunk. */
  isAwaitingChunk = false;
  /** Whether this side has sent END_STREAM. */
  isLocalEnded = false;
  /** Whether the peer has sent END_STREAM. */
  isRemoteEnded = false;
  isClosed = false;
  /** Whether a handler is still working on the request (`markHandlerRunning`). */
  isHandlerRunning = false;
  /** The bytes that this stream has charged to its connection's memory account. */
  chargedMemoryBytes = 0;
  /** The part of `chargedMemoryBytes` that is outgoing data, buffered until the peer reads it. */
  unsentBytes = 0;
  /** Counts the DATA frames that were sent. */
  sentDataFrameCount = 0;
  /** The size of the incoming message. */
  messageBytes = 0;
  /** The number of bytes of the incoming message that have not arrived yet. */
  messageBytesYetToArrive = 0;
  /** The memory reserved for an incoming message that is larger than the window. */
  inboundMemoryReservation: MemoryReservation | null = null;
  /** Whether `inboundMemoryReservation` is held until `releaseInboundMemory`, rather than only until the message is complete. */
  keepsInboundMemoryAfterMessage = false;
  /** The slot that the handler has taken for its work, which also covers the messages that the work sends. */
  workSlot: Slot | null = null;
  /** The slot of a message that is produced as it is sent, and that `workSlot` does not cover. */
  messageSlot: Slot | null = null;
  trafficCounters: TrafficCounters | null = null;
  messageCounts: MessageCounts | null = null;

  readonly #owner: StreamOwner;

  constructor(owner: StreamOwner, id: number, sendWindowBytes: number) {
    this.#owner = owner;
    this.id = id;
    this.sendWindowBytes = sendWindowBytes;
    this.receiveWindowBytes = owner.receiveWindow.streamWindowBytes;
  }

  /** Sends a PING on the stream's connection. */
  ping(onAnswer: () => void): void {
    this.#owner.outbox.ping(onAnswer);
  }

  /** The memory account of the stream's connection. */
  get memory(): MemoryAccount {
    return this.#owner.memory;
  }

  /**
   * Sends the stream's initial headers. Callers must reuse the same `fixed` array, because its encoding is cached by
   * identity (header-encoder.ts).
   */
  sendHeaders(fixed: CacheableHeaders, others: readonly HeaderField[] = [], isLast = false): void {
    if (!this.isClosed) this.#owner.outbox.sendHeaders(this, fixed, others, isLast);
  }

  sendData(content: OutgoingContent, isLast = false): void {
    if (this.isClosed) return;
    if (typeof content !== "function") this.chargeUnsentBytes(content.length);
    this.#enqueue({
      kind: "data",
      content,
      sentBytes: 0,
      endsStream: isLast,
      produceNextChunk: null,
      bytesInRemainingChunks: 0,
      hasSentChunk: false,
    });
  }

  /**
   * Sends `head` and `rest` as one DATA frame, bypassing the stream's queue. Returns false if that is not possible
   * right now. Both parts are copied, so the caller may reuse them. The listener's `onDrained` is not called.
   */
  trySendWithoutQueueing(head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    return !this.isClosed && this.sendQueue.length === 0 && this.#owner.outbox.trySendData(this, head, rest);
  }

  /** Sends `byteLength` bytes in chunks, calling `nextChunk` whenever the next one can be sent. */
  sendChunks(byteLength: number, nextChunk: () => Uint8Array): void {
    if (this.isClosed) return;
    this.#enqueue({
      kind: "data",
      content: nextChunk,
      sentBytes: 0,
      endsStream: false,
      produceNextChunk: nextChunk,
      bytesInRemainingChunks: byteLength,
      hasSentChunk: false,
    });
  }

  /** Sends the trailers after any queued data, and ends this side of the stream. */
  sendTrailers(fixed: CacheableHeaders, others: readonly HeaderField[] = []): void {
    if (this.isClosed) return;
    if (this.sendQueue.length === 0 && this.#owner.outbox.canSendNow) this.sendHeaders(fixed, others, true);
    else this.#enqueue({ kind: "trailers", fixedFields: fixed, extraFields: others });
  }

  /** Replenishes the receive window. A busy listener applies backpressure by delaying this call. */
  replenishWindow(): void {
    // Send a WINDOW_UPDATE only once half the window is used, because one per small message would be too costly.
    const { streamWindowBytes } = this.#owner.receiveWindow;
    if (2 * this.receiveWindowBytes < streamWindowBytes) this.growReceiveWindowTo(streamWindowBytes);
  }

  /**
   * Opens the window for the rest of a partial message, once memory is available. Called whenever data arrives, with
   * the number of bytes still missing, which is 0 for a complete message.
   */
  openWindowForMessage(missingBytes: number, messageBytes: number): void {
    if (this.inboundMemoryReservation?.isGranted === true && missingBytes !== this.messageBytesYetToArrive)
      this.#owner.receiveWindow.deadlockBreaker.recordProgress();
    this.messageBytes = messageBytes;
    this.messageBytesYetToArrive = missingBytes;
    if (missingBytes === 0) {
      if (this.inboundMemoryReservation?.isGranted === false || !this.keepsInboundMemoryAfterMessage)
        this.releaseInboundMemory();
    } else if (missingBytes > this.receiveWindowBytes) this.#owner.receiveWindow.reserveForMessage(this);
  }

  get isBlockedByPeer(): boolean {
    return this.sendQueue.length > 0 && (this.sendWindowBytes <= 0 || this.#owner.outbox.isBlockedByPeer);
  }

  get isAnswerEncoded(): boolean {
    return (
      this.sendQueue.at(-1)?.kind === "trailers" &&
      this.sendQueue.every(
        (each) =>
          each.kind === "trailers" || (each.produceNextChunk === null && typeof each.content !== "function"),
      )
    );
  }

  abortUnread(): void {
    if (!this.isClosed) this.listener?.abortUnread?.();
  }

  /** Asks for `workSlot`. `onGranted` is called only if the slot is not granted at once. */
  takeWorkSlot(size: SlotSize, onGranted: () => void): Slot {
    this.workSlot = this.memory.gate.takeSlot(this, size, () => {
      // A message that waits for a slot of its own can use this one. Otherwise this slot would wait for the message.
      if (this.messageSlot?.isGranted === false) {
        this.releaseMessageSlot();
        this.#owner.outbox.scheduleStreamSoon(this);
      }
      onGranted();
    });
    return this.workSlot;
  }

  releaseWorkSlot(): void {
    const { workSlot } = this;
    this.workSlot = null;
    workSlot?.release();
  }

  releaseMessageSlot(): void {
    const { messageSlot } = this;
    this.messageSlot = null;
    messageSlot?.release();
  }

  releaseInboundMemory(): void {
    const { inboundMemoryReservation } = this;
    this.inboundMemoryReservation = null;
    inboundMemoryReservation?.release();
  }

  /** Lets the peer send at least `byteLength` bytes from now on. */
  growReceiveWindowTo(byteLength: number): void {
    if (this.isRemoteEnded || this.isClosed || byteLength <= this.receiveWindowBytes) return;
    this.#owner.receiveWindow.sendWindowUpdate(this.id, byteLength - this.receiveWindowBytes);
    this.receiveWindowBytes = byteLength;
  }

  /** Ends both sides at once and drops what is queued. Calls the listener's `onClosed`. */
  reset(code: number, reason: string): void {
    if (!this.isClosed) this.#owner.reset(this, code, reason);
  }

  /** Charges `bytes` to this stream's memory account, or releases them if negative. */
  chargeMemory(bytes: number): void {
    this.#owner.chargeMemory(this, bytes);
  }

  /** Charges bytes that are queued for sending, or releases them if negative. */
  chargeUnsentBytes(bytes: number): void {
    this.unsentBytes += bytes;
    this.memory.unsentBytes += bytes;
    this.chargeMemory(bytes);
  }

  /** Drops queued data and releases all reservations. Only the connection calls this. */
  close(): void {
    this.chargeUnsentBytes(-this.unsentBytes);
    this.isClosed = true;
    this.sendQueue.length = 0;
    this.releaseInboundMemory();
    this.releaseMessageSlot();
    // Work that goes on after a cancellation still holds its memory.
    if (!this.isHandlerRunning || this.workSlot?.isGranted === false) this.releaseWorkSlot();
  }

  /**
   * Marks the request's handler as running, until `markHandlerFinished`. Meanwhile the stream counts against its connection's
   * limits, even after a reset. Otherwise a client could start unlimited handlers by resetting each request at once
   * (CVE-2023-44487).
   */
  markHandlerRunning(): void {
    this.isHandlerRunning = true;
  }

  markHandlerFinished(): void {
    if (!this.isHandlerRunning) return;
    this.isHandlerRunning = false;
    if (this.isClosed) this.releaseWorkSlot();
    this.#owner.onHandlerFinished(this);
  }

  #enqueue(outgoing: OutgoingData | OutgoingTrailers): void {
    this.sendQueue.push(outgoing);
    this.#owner.outbox.scheduleStream(this);
  }
}
