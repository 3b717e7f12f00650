import type { ByteChain } from "../../../base/byte-chain.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { FixedFields } from "./hpack/header-encoder.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import type { MemoryReservation } from "./memory-semaphore.ts";

/** How a stream ended. */
export type StreamEnd =
  /** Both sides have sent everything. */
  | { readonly kind: "complete" }
  /** The peer certainly did not process the request: it refused the stream, or was shutting down. */
  | { readonly kind: "refused"; readonly reason: string }
  /** One side reset the stream, with this error code. */
  | { readonly kind: "reset"; readonly code: number; readonly reason: string }
  /** The connection was lost. */
  | { readonly kind: "lost"; readonly reason: string };

export const COMPLETE: StreamEnd = { kind: "complete" };

/** Receives a stream's events. `closed` is always the last one. */
export interface StreamListener {
  /** Called with the headers, and a second time with the trailers. */
  headers(fields: readonly HeaderField[], isLast: boolean): void;
  /** Called with `bytes[start..end)`, a range of the socket's read buffer. `Stream.replenishWindow` lets the peer send more. */
  data(bytes: Buffer, start: number, end: number, isLast: boolean): void;
  /** Called when the send queue has become empty. */
  drained(): void;
  /** Called when there is no memory for the incoming message. The listener must end the stream. */
  refuse?(reason: string): void;
  /** Called once, when the stream has closed. */
  closed(end: StreamEnd): void;
}

/** Bytes to send, or a function that produces them once flow control, the socket and the memory budget allow it. */
export type Content = Uint8Array | (() => Uint8Array);

/** Data to send. It may also be a chain of buffers, which are copied directly into the frames. */
export type OutgoingContent = Content | ByteChain;

export interface OutgoingData {
  readonly kind: "data";
  content: OutgoingContent;
  sentBytes: number;
  readonly isLast: boolean;
  /** Produces the message's next chunk. Null if `content` is the whole message. */
  readonly nextChunk: (() => Uint8Array) | null;
  /** The total size of the chunks not produced yet. */
  unproducedBytes: number;
  /** Whether the first chunk has been sent. */
  hasSentChunk: boolean;
}

export interface OutgoingTrailers {
  readonly kind: "trailers";
  readonly fixed: FixedFields;
  readonly others: readonly HeaderField[];
}

/** Counters of message bytes, which several streams may share. */
export interface Traffic {
  sentBytes: number;
  receivedBytes: number;
}

/** Counters of complete messages, which several streams may share. */
export interface MessageCounts {
  sent: number;
  received: number;
}

/** The parts of the HTTP/2 connection that a Stream uses. */
export interface StreamOwner {
  readonly receiveWindow: {
    readonly streamWindowBytes: number;
    readonly stalls: { progressed(): void };
    reserveForMessage(stream: Stream): void;
    updateWindow(streamId: number, increment: number): void;
  };
  readonly outbox: {
    readonly canSendNow: boolean;
    headers(stream: Stream, fixed: FixedFields, others: readonly HeaderField[], isLast: boolean): void;
    trySendData(stream: Stream, head: Uint8Array, rest: Uint8Array | ByteChain): boolean;
    scheduleStream(stream: Stream): void;
  };
  readonly memory: MemoryAccount;
  reset(stream: Stream, code: number, reason: string): void;
  /** Charges `bytes` to the stream and its connection, or releases them if negative. */
  chargeMemory(stream: Stream, bytes: number): void;
  /** Called when the stream's handler has finished. */
  finished(stream: Stream): void;
}

/** One HTTP/2 stream: the state shared between a connection and the call that it carries. */
export class Stream {
  readonly id: number;
  listener: StreamListener | null = null;
  /** How much the peer allows us to send. Below 0 if the peer made its window smaller. */
  sendWindowBytes: number;
  /** How much we allow the peer to send. */
  receiveWindowBytes: number;
  /** Data and trailers that wait for windows or for the socket, in order. */
  readonly queue: (OutgoingData | OutgoingTrailers)[] = [];
  /** Whether the stream is in the outbox's queue of streams that have data to send. */
  isQueuedForSend = false;
  /** Whether this side has sent END_STREAM. */
  isLocalEnded = false;
  /** Whether the peer has sent END_STREAM. */
  isRemoteEnded = false;
  isClosed = false;
  /** Whether a handler is still working on the request (`beginWork`). */
  isBusy = false;
  /** The bytes that this stream has charged to its connection's memory account. */
  heldBytes = 0;
  /** The part of `heldBytes` that is outgoing data, buffered until the peer reads it. */
  unsentBytes = 0;
  /** Counts the DATA frames that were sent. */
  sentFrames = 0;
  /** The number of bytes of the incoming message that have not arrived yet. */
  missingBytes = 0;
  /** The memory reserved for an incoming message that is larger than the window. */
  inboundMemory: MemoryReservation | null = null;
  /** Whether `inboundMemory` is held until `releaseInbound`, rather than only until the message is complete. */
  keepsInboundMemory = false;
  /** The memory reserved for an outgoing message that is produced as it is sent. */
  outboundMemory: MemoryReservation | null = null;
  /** Whether `outboundMemory` is held until the stream closes, rather than only until the message is sent. */
  keepsOutboundMemory = false;
  traffic: Traffic | null = null;
  messages: MessageCounts | null = null;

  readonly #owner: StreamOwner;

  constructor(owner: StreamOwner, id: number, sendWindowBytes: number) {
    this.#owner = owner;
    this.id = id;
    this.sendWindowBytes = sendWindowBytes;
    this.receiveWindowBytes = owner.receiveWindow.streamWindowBytes;
  }

  /** The memory account of the stream's connection. */
  get memory(): MemoryAccount {
    return this.#owner.memory;
  }

  /**
   * Sends the stream's initial headers. Callers must reuse the same `fixed` array, because its encoding is cached by
   * identity (header-encoder.ts).
   */
  sendHeaders(fixed: FixedFields, others: readonly HeaderField[] = [], isLast = false): void {
    if (!this.isClosed) this.#owner.outbox.headers(this, fixed, others, isLast);
  }

  sendData(content: OutgoingContent, isLast = false): void {
    if (this.isClosed) return;
    if (typeof content !== "function") this.chargeUnsentBytes(content.length);
    this.#enqueue({
      kind: "data",
      content,
      sentBytes: 0,
      isLast,
      nextChunk: null,
      unproducedBytes: 0,
      hasSentChunk: false,
    });
  }

  /**
   * Sends `head` and `rest` as one DATA frame, bypassing the stream's queue. Returns false if that is not possible
   * right now. Both parts are copied, so the caller may reuse them. The listener's `drained` is not called.
   */
  sendAtOnce(head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    return !this.isClosed && this.queue.length === 0 && this.#owner.outbox.trySendData(this, head, rest);
  }

  /** Sends `byteLength` bytes in chunks, calling `nextChunk` whenever the next one can be sent. */
  sendChunks(byteLength: number, nextChunk: () => Uint8Array): void {
    if (this.isClosed) return;
    this.#enqueue({
      kind: "data",
      content: nextChunk,
      sentBytes: 0,
      isLast: false,
      nextChunk,
      unproducedBytes: byteLength,
      hasSentChunk: false,
    });
  }

  /** Sends the trailers after any queued data, and ends this side of the stream. */
  sendTrailers(fixed: FixedFields, others: readonly HeaderField[] = []): void {
    if (this.isClosed) return;
    if (this.queue.length === 0 && this.#owner.outbox.canSendNow) this.sendHeaders(fixed, others, true);
    else this.#enqueue({ kind: "trailers", fixed, others });
  }

  /** Replenishes the receive window. A busy listener applies backpressure by delaying this call. */
  replenishWindow(): void {
    // Send a WINDOW_UPDATE only once half the window is used, because one per small message would be too costly.
    const { streamWindowBytes } = this.#owner.receiveWindow;
    if (2 * this.receiveWindowBytes < streamWindowBytes) this.openWindow(streamWindowBytes);
  }

  /**
   * Opens the window for the rest of a partial message, once memory is available. Called whenever data arrives, with
   * the number of bytes still missing, which is 0 for a complete message.
   */
  openWindowForMessage(missingBytes: number): void {
    if (this.inboundMemory?.isGranted === true && missingBytes !== this.missingBytes)
      this.#owner.receiveWindow.stalls.progressed();
    this.missingBytes = missingBytes;
    if (missingBytes === 0) {
      if (this.inboundMemory?.isGranted === false || !this.keepsInboundMemory) this.releaseInbound();
    } else if (missingBytes > this.receiveWindowBytes) this.#owner.receiveWindow.reserveForMessage(this);
  }

  /** Returns the stream's reservation for outgoing data, and makes one if there is none. */
  ensureOutbound(bytes: number, onGranted: () => void): MemoryReservation {
    if (this.outboundMemory?.isReleased === false) return this.outboundMemory;
    this.outboundMemory = this.reserveOutbound(bytes, onGranted);
    return this.outboundMemory;
  }

  /**
   * Reserves memory for an outgoing message. The reservation is released early if the peer stops reading this stream
   * while other calls wait for memory.
   */
  reserveOutbound(bytes: number, onGranted: () => void): MemoryReservation {
    const claim = this.memory.outboundResponses.reserve(bytes, onGranted);
    let seenFrames = -1;
    claim.isStalled = () => {
      const hasMoved = seenFrames !== this.sentFrames;
      seenFrames = this.sentFrames;
      return !hasMoved && this.sendWindowBytes <= 0;
    };
    return claim;
  }

  releaseInbound(): void {
    const { inboundMemory } = this;
    this.inboundMemory = null;
    inboundMemory?.release();
  }

  /** Lets the peer send at least `byteLength` bytes from now on. */
  openWindow(byteLength: number): void {
    if (this.isRemoteEnded || this.isClosed || byteLength <= this.receiveWindowBytes) return;
    this.#owner.receiveWindow.updateWindow(this.id, byteLength - this.receiveWindowBytes);
    this.receiveWindowBytes = byteLength;
  }

  /** Ends both sides at once and drops what is queued. Calls the listener's `closed`. */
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
    this.queue.length = 0;
    this.releaseInbound();
    this.outboundMemory?.release();
  }

  /**
   * Marks the request's handler as running, until `finishWork`. Meanwhile the stream counts against its connection's
   * limits, even after a reset. Otherwise a client could start unlimited handlers by resetting each request at once
   * (CVE-2023-44487).
   */
  beginWork(): void {
    this.isBusy = true;
  }

  finishWork(): void {
    if (!this.isBusy) return;
    this.isBusy = false;
    this.#owner.finished(this);
  }

  #enqueue(outgoing: OutgoingData | OutgoingTrailers): void {
    this.queue.push(outgoing);
    this.#owner.outbox.scheduleStream(this);
  }
}
