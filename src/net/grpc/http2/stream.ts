import type { ByteChain } from "../../../base/byte-chain.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { FixedFields } from "./hpack/header-encoder.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import type { Claim } from "./memory-semaphore.ts";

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

/** The owner of a stream. After `closed` nothing else is called. */
export interface StreamListener {
  /** Headers arrived; a second call brings trailers. */
  headers(fields: readonly HeaderField[], isLast: boolean): void;
  /** `bytes[start..end)` arrived, as a part of what the socket delivered. The peer may send more after `Stream.allow`. */
  data(bytes: Buffer, start: number, end: number, isLast: boolean): void;
  /** Everything that was queued has been sent: a good moment to send more. */
  drained(): void;
  /** There is no memory for the message that is arriving: the listener must end the stream. */
  refuse?(reason: string): void;
  /** The stream is over. */
  closed(end: StreamEnd): void;
}

/** Bytes to send, or a function that makes them when the peer's window, the socket and the memory have room for them. */
export type Content = Uint8Array | (() => Uint8Array);

/** A request can also consist of several buffers, which are copied straight into its frames. */
export type SharedContent = Content | ByteChain;

export interface OutgoingData {
  readonly kind: "data";
  content: SharedContent;
  sentBytes: number;
  readonly isLast: boolean;
  /** Makes the next piece of a message; null: `content` is everything. */
  readonly nextPiece: (() => Uint8Array) | null;
  /** The size of the pieces that are not made yet. */
  unmadeBytes: number;
  /** Whether a piece has left. */
  hasBegun: boolean;
}

export interface OutgoingTrailers {
  readonly kind: "trailers";
  readonly fixed: FixedFields;
  readonly others: readonly HeaderField[];
}

/** Bytes of messages, summed over any number of streams. */
export interface Traffic {
  sentBytes: number;
  receivedBytes: number;
}

/** Whole messages, summed over any number of streams. */
export interface MessageCounts {
  sent: number;
  received: number;
}

/** What a stream needs of its connection. */
export interface StreamOwner {
  readonly receiveWindow: {
    readonly streamWindowBytes: number;
    readonly stalls: { progressed(): void };
    claimRest(stream: Stream): void;
    updateWindow(streamId: number, increment: number): void;
  };
  readonly outbox: {
    readonly isFree: boolean;
    headers(stream: Stream, fixed: FixedFields, others: readonly HeaderField[], isLast: boolean): void;
    dataAtOnce(stream: Stream, head: Uint8Array, rest: Uint8Array | ByteChain): boolean;
    ready(stream: Stream): void;
  };
  readonly memory: MemoryAccount;
  reset(stream: Stream, code: number, reason: string): void;
  /** The stream makes the connection hold `bytes` more, or less if below 0. */
  hold(stream: Stream, bytes: number): void;
  /** The handler of a stream has finished. */
  finished(stream: Stream): void;
}

/** One request and its response. The connection keeps its state; this is what the two share. */
export class Stream {
  readonly id: number;
  listener: StreamListener | null = null;
  /** How much the peer allows us to send. Below 0 if the peer made its window smaller. */
  sendWindowBytes: number;
  /** How much we allow the peer to send. */
  receiveWindowBytes: number;
  /** Data and trailers that wait for windows or for the socket, in order. */
  readonly queue: (OutgoingData | OutgoingTrailers)[] = [];
  /** The stream waits in the outbox for its turn, or for memory. */
  isReady = false;
  /** We have sent the last frame. */
  isLocalEnded = false;
  /** The peer has sent its last frame. */
  isRemoteEnded = false;
  isClosed = false;
  /** See `beginWork`. */
  isBusy = false;
  /** What the stream counts in the memory of its connection. */
  heldBytes = 0;
  /** The part of `heldBytes` that waits for the peer. */
  unsentBytes = 0;
  /** Counts the DATA frames that were sent. */
  sentFrames = 0;
  /** What the message that is arriving still lacks. */
  missingBytes = 0;
  /** The room for a message that is larger than the window. */
  arrival: Claim | null = null;
  /** Whether that room is needed until `releaseArrival`, and not only until the message is complete. */
  keepsArrival = false;
  /** The room for the message that is made as it is sent. */
  departure: Claim | null = null;
  /** Whether that room is needed until the stream is closed, and not only until the message has left. */
  keepsDeparture = false;
  traffic: Traffic | null = null;
  messages: MessageCounts | null = null;

  readonly #owner: StreamOwner;

  constructor(owner: StreamOwner, id: number, sendWindowBytes: number) {
    this.#owner = owner;
    this.id = id;
    this.sendWindowBytes = sendWindowBytes;
    this.receiveWindowBytes = owner.receiveWindow.streamWindowBytes;
  }

  /** Of the whole connection. */
  get memory(): MemoryAccount {
    return this.#owner.memory;
  }

  /** Sends the first headers. `fixed` must be an array that is used again and again (header-encoder.ts). */
  sendHeaders(fixed: FixedFields, others: readonly HeaderField[] = [], isLast = false): void {
    if (!this.isClosed) this.#owner.outbox.headers(this, fixed, others, isLast);
  }

  sendData(content: SharedContent, isLast = false): void {
    if (this.isClosed) return;
    if (typeof content !== "function") this.holdUnsent(content.length);
    this.#queue({
      kind: "data",
      content,
      sentBytes: 0,
      isLast,
      nextPiece: null,
      unmadeBytes: 0,
      hasBegun: false,
    });
  }

  /** Sends both parts, which may change afterwards, if they need not wait. Returns false otherwise. `drained` does not follow. */
  sendAtOnce(head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    return !this.isClosed && this.queue.length === 0 && this.#owner.outbox.dataAtOnce(this, head, rest);
  }

  /** Sends `byteLength` bytes. `nextPiece` is called whenever there is room for more of them. */
  sendPieces(byteLength: number, nextPiece: () => Uint8Array): void {
    if (this.isClosed) return;
    this.#queue({
      kind: "data",
      content: nextPiece,
      sentBytes: 0,
      isLast: false,
      nextPiece,
      unmadeBytes: byteLength,
      hasBegun: false,
    });
  }

  /** Ends our side of the stream with headers. */
  sendTrailers(fixed: FixedFields, others: readonly HeaderField[] = []): void {
    if (this.isClosed) return;
    if (this.queue.length === 0 && this.#owner.outbox.isFree) this.sendHeaders(fixed, others, true);
    else this.#queue({ kind: "trailers", fixed, others });
  }

  /**
   * Lets the peer send as much again as on a new stream. Without this it stops, so a listener that is busy costs bounded
   * memory.
   */
  allow(): void {
    // An update for every small message would cost more than it helps.
    const { streamWindowBytes } = this.#owner.receiveWindow;
    if (2 * this.receiveWindowBytes < streamWindowBytes) this.openWindow(streamWindowBytes);
  }

  /**
   * Lets the peer send the rest of a message that has begun, now or when there is room for it. Called with
   * the number of bytes that are missing whenever some have arrived; 0: the message is complete.
   */
  allowRest(missingBytes: number): void {
    if (this.arrival?.isGranted === true && missingBytes !== this.missingBytes)
      this.#owner.receiveWindow.stalls.progressed();
    this.missingBytes = missingBytes;
    if (missingBytes === 0) {
      if (this.arrival?.isGranted === false || !this.keepsArrival) this.releaseArrival();
    } else if (missingBytes > this.receiveWindowBytes) this.#owner.receiveWindow.claimRest(this);
  }

  /** Returns `departure`, which is claimed if the stream has none. */
  claimDeparture(bytes: number, onGranted: () => void): Claim {
    if (this.departure?.isReleased === false) return this.departure;
    this.departure = this.claimLeaving(bytes, onGranted);
    return this.departure;
  }

  /** Returns a new claim for a message to the peer. It is released if the peer ignores this stream while other claims wait. */
  claimLeaving(bytes: number, onGranted: () => void): Claim {
    const claim = this.memory.leaving.claim(bytes, onGranted);
    let seenFrames = -1;
    claim.isStalled = () => {
      const hasMoved = seenFrames !== this.sentFrames;
      seenFrames = this.sentFrames;
      return !hasMoved && this.sendWindowBytes <= 0;
    };
    return claim;
  }

  releaseArrival(): void {
    const { arrival } = this;
    this.arrival = null;
    arrival?.release();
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

  /** Counts bytes that are kept for this stream; negative when they are not kept any more. */
  hold(bytes: number): void {
    this.#owner.hold(this, bytes);
  }

  /** Like `hold`, for bytes that wait for the peer. */
  holdUnsent(bytes: number): void {
    this.unsentBytes += bytes;
    this.memory.unsentBytes += bytes;
    this.hold(bytes);
  }

  /** Only for the connection: drops what is queued, and gives back all room. */
  close(): void {
    this.holdUnsent(-this.unsentBytes);
    this.isClosed = true;
    this.queue.length = 0;
    this.releaseArrival();
    this.departure?.release();
  }

  /**
   * Announces a handler that works on the request until `finishWork`. Until then the stream counts against the limits of
   * its connection, also after a reset: otherwise a client could start any number of handlers by resetting each request
   * at once (CVE-2023-44487).
   */
  beginWork(): void {
    this.isBusy = true;
  }

  finishWork(): void {
    if (!this.isBusy) return;
    this.isBusy = false;
    this.#owner.finished(this);
  }

  #queue(outgoing: OutgoingData | OutgoingTrailers): void {
    this.queue.push(outgoing);
    this.#owner.outbox.ready(this);
  }
}
