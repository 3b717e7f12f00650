/**
 * The sending half of a connection. Frames are gathered and leave in about one write per turn of the event loop: a write and
 * the wake-up of the peer cost more than the bytes. Data and trailers wait in the queue of their stream until the
 * peer's windows (RFC 9113 §5.2) and the socket have room for them.
 */
import type { ByteChain } from "../../../base/byte-chain.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { Task, TurnQueue } from "../server/turn-queue.ts";
import { DEFAULT_MAX_FRAME_BYTES, FLAG, FRAME, FRAME_HEADER_BYTES } from "./frame.ts";
import { MIN_USEFUL_BYTES } from "./flood-guard.ts";
import { FrameWriter } from "./frame-writer.ts";
import { HeaderEncoder, type FixedFields } from "./hpack/header-encoder.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import { Pacer, type PaceListener } from "./pacer.ts";
import { DEFAULT_WINDOW_BYTES, grownWindow, type PeerSettings } from "./settings.ts";
import type { OutgoingData, Stream } from "./stream.ts";

/** Data for one write. More would only wait in memory for the socket, and delay other connections. */
const MAX_WRITE_BYTES = 256 * 1024;

/** Data for one write that does not wait for the connection's turn. */
const PROMPT_BYTES = 16 * 1024;

/** What is claimed for a piece whose size is not known yet. */
const PIECE_BYTES = 256 * 1024;

/** What one stream may send before it is another stream's turn: small answers do not wait for large ones to end. */
const MAX_TURN_BYTES = 64 * 1024;

/** How long an answer to a PING waits. Clients that check whether a connection is alive wait for seconds. */
const PING_DELAY_MS = 25;

/**
 * With this PING, grpc-go measures whether its windows limit a transfer. They do not while less than half of a window is sent in
 * PING_DELAY_MS, so the answer then waits longer. Each answer wakes the process twice: for its timer, and for the next PING.
 */
const BANDWIDTH_PING = Buffer.from([2, 4, 16, 16, 9, 14, 7, 7]);
const BANDWIDTH_PING_DELAY_MS = 100;

const PING_PAYLOAD = Buffer.alloc(8);

/**
 * Frames other than data that may wait for a peer that does not read. They are small, and a peer causes few of them
 * unless it means to (CVE-2019-9512).
 */
const MAX_UNREAD_BYTES = 256 * 1024;

/** So many bytes of small answers are worth a write of their own, when the next answer is for another connection. */
const EARLY_WRITE_BYTES = 1024;

/** Of the connection that was answered last in this turn of the event loop. */
let writeLastAnswers: (() => void) | null = null;

/** The writes that are due, in their order. */
let dueWrites: (() => void)[] = [];

/** Writes what all connections have gathered. Otherwise that happens in the next turn of the event loop. */
export function flushConnections(): void {
  if (dueWrites.length === 0) return;
  const writes = dueWrites;
  dueWrites = [];
  for (const write of writes) write();
}

/** How many calls of `flushConnections` the event loop has queued. */
let queuedFlushes = 0;

function queuedFlush(): void {
  queuedFlushes -= 1;
  flushConnections();
}

/** Writes what all connections have gathered when the immediates that are queued now have run, with their promises. */
export function flushAfterImmediates(): void {
  queuedFlushes += 1;
  setImmediate(queuedFlush);
}

export interface OutboxListener {
  /** The last frame of the stream has been written. */
  ended(stream: Stream): void;
  /** A whole message, or a good part of a large one, was sent. */
  progressed(): void;
  /** The peer makes us answer, but does not read the answers. */
  overflowed(): void;
}

export class Outbox implements Task {
  /** What leaves with the next write. Control frames are written here directly, followed by `flushSoon`. */
  readonly frames = new FrameWriter();
  /** null: data leaves as fast as the socket takes it. */
  pacer: Pacer | null = null;

  readonly #socket: ByteStream;
  readonly #peer: PeerSettings;
  readonly #memory: MemoryAccount;
  readonly #listener: OutboxListener;
  readonly #encoder = new HeaderEncoder();
  /** Streams whose queues may have something that can be sent. */
  readonly #ready: Stream[] = [];
  readonly #turns: TurnQueue | null;
  #turn: "none" | "awaited" | "own" = "none";
  readonly #flush = (): void => this.#write();
  readonly #writeEarly = (): void => {
    if (this.frames.length >= EARLY_WRITE_BYTES) this.#writeFrames();
  };
  /** What all streams together may send. */
  #windowBytes = DEFAULT_WINDOW_BYTES;
  #isSending = false;
  #isFlushDue = false;
  /** The payload of the PING that is not answered yet. */
  #ping: Buffer | null = null;
  /** The data that was sent since that PING arrived. */
  #bytesSincePing = 0;
  /** For each PING that the peer has not answered, oldest first. */
  readonly #pingCallbacks: (() => void)[] = [];
  /** Data that was encoded or sent since the last write. */
  #writeBytes = 0;
  /** Size of the last write if the socket could not take all of it at once; 0: the socket takes more. */
  #congestedBytes = 0;
  #isClosed = false;

  constructor(
    socket: ByteStream,
    peer: PeerSettings,
    memory: MemoryAccount,
    turns: TurnQueue | null,
    listener: OutboxListener,
  ) {
    this.#turns = turns;
    this.#socket = socket;
    this.#peer = peer;
    this.#memory = memory;
    this.#listener = listener;
    socket.on("drain", () => {
      this.#memory.addUnsent(-this.#congestedBytes);
      this.#congestedBytes = 0;
      this.flushSoon();
      this.send();
    });
  }

  /** From now on, messages leave one after the other, and large ones as fast as the peer reads them. */
  pace(listener: PaceListener): void {
    this.pacer = new Pacer(
      {
        ping: (onAnswer) => this.ping(onAnswer),
        resume: () => this.send(),
      },
      listener,
    );
  }

  /** Applies new settings of the peer. */
  settingsChanged(): void {
    this.#encoder.resizeTable(this.#peer.headerTableBytes);
  }

  headers(stream: Stream, fixed: FixedFields, others: readonly HeaderField[], isLast: boolean): void {
    const block = this.#encoder.encode(fixed, others);
    this.frames.headers(stream.id, block, isLast, this.#peer.maxFrameBytes);
    this.flushSoon();
    if (isLast) this.#listener.ended(stream);
  }

  /** Whether a small frame can be gathered now: nothing waits before it, and the write has room. */
  get isFree(): boolean {
    return this.#ready.length === 0 && !this.#isFull && this.#writeBytes < PROMPT_BYTES;
  }

  /** Gathers a DATA frame of two parts, for a stream with an empty queue. Returns false if that is large, or would have to wait. */
  dataAtOnce(stream: Stream, head: Uint8Array, rest: Uint8Array | ByteChain): boolean {
    const byteLength = head.length + rest.length;
    if (
      !this.isFree ||
      byteLength > Math.min(stream.sendWindowBytes, this.#windowBytes, DEFAULT_MAX_FRAME_BYTES) ||
      this.pacer?.admitsAtOnce(byteLength) === false
    )
      return false;
    this.pacer?.sent(byteLength, true);
    this.frames.data(stream.id, head, rest);
    this.#gathered(stream, byteLength, true);
    // The other client can read its answers while the rest of this turn's are made.
    if (writeLastAnswers !== this.#writeEarly) writeLastAnswers?.();
    writeLastAnswers = this.#writeEarly;
    return true;
  }

  /** The stream has a new entry in its queue, or a larger window. */
  ready(stream: Stream): void {
    this.#addReady(stream);
    this.send();
  }

  /** Adds to the connection's window. Visiting 1,000 streams for each of 40,000 updates stopped a server for 3 s. */
  growWindow(increment: number, streams: Iterable<Stream>): void {
    const wasEmpty = this.#windowBytes === 0;
    this.#windowBytes = grownWindow(this.#windowBytes, increment);
    if (wasEmpty) this.allReady(streams);
  }

  /** A window has grown for every stream. */
  allReady(streams: Iterable<Stream>): void {
    for (const stream of streams) if (stream.queue.length > 0) this.#addReady(stream);
    this.send();
  }

  /** It is the turn of this connection. The write is a part of it, so that its time counts. */
  run(): void {
    this.#turn = "own";
    this.send();
    if (this.#turn === "own") this.#turn = "none";
    this.#write();
  }

  /** Gathers frames of the ready streams in turn, as much as one write may have. */
  send(): void {
    // Listeners that add to a queue meanwhile need no second loop.
    if (this.#isSending) return;
    this.#isSending = true;
    // A stream that could go on is added again, and so comes after the others.
    while (this.#ready.length > 0 && !this.#isFull && (this.#writeBytes < PROMPT_BYTES || this.#takeTime())) {
      const stream = this.#ready.shift();
      if (stream === undefined) break;
      stream.isReady = false;
      if (!this.#sendSome(stream)) continue;
      // A follower refuses entries that overtake earlier ones.
      if (this.pacer === null) this.#addReady(stream);
      else this.#addFirst(stream);
    }
    this.#isSending = false;
    if (this.#writeBytes >= MAX_WRITE_BYTES && !this.#memory.isUrgent) this.#turns?.rest();
  }

  /** Writes what was gathered at the end of this turn of the event loop. */
  flushSoon(): void {
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    dueWrites.push(this.#flush);
    if (queuedFlushes === 0) flushAfterImmediates();
  }

  /**
   * Answers a PING after a pause, or when the next one arrives. To measure the bandwidth, grpc-go sends a PING whenever it
   * gets data and its last PING was answered. With prompt answers, that is a second write and read for every call.
   */
  answerPing(payload: Uint8Array): void {
    if (this.#ping === null) setTimeout(() => this.#pingIsDue(), PING_DELAY_MS);
    else this.#acknowledgePing();
    this.#ping = Buffer.from(payload);
    this.#bytesSincePing = 0;
  }

  #pingIsDue(): void {
    const canWait =
      this.#bytesSincePing < DEFAULT_WINDOW_BYTES / 2 && this.#ping?.equals(BANDWIDTH_PING) === true;
    if (canWait) setTimeout(() => this.#acknowledgePing(), BANDWIDTH_PING_DELAY_MS);
    else this.#acknowledgePing();
  }

  /** Sends a PING. When `onAnswer` is called, the peer has seen all earlier frames. */
  ping(onAnswer: () => void = (): void => {}): void {
    this.#pingCallbacks.push(onAnswer);
    this.frames.frame(FRAME.ping, 0, 0, PING_PAYLOAD);
    this.flushSoon();
  }

  pingAnswered(): void {
    this.#pingCallbacks.shift()?.();
  }

  #acknowledgePing(): void {
    if (this.#ping !== null) this.frames.frame(FRAME.ping, FLAG.ack, 0, this.#ping);
    this.#ping = null;
    this.flushSoon();
  }

  /** Writes what was gathered, and ends the socket. */
  close(): void {
    this.#isClosed = true;
    if (this.#socket.destroyed) return;
    if (this.frames.length > 0) this.#socket.write(this.frames.take());
    this.#socket.end();
  }

  #addReady(stream: Stream): void {
    if (!stream.isReady) this.#ready.push(stream);
    stream.isReady = true;
  }

  #addFirst(stream: Stream): void {
    stream.isReady = true;
    this.#ready.unshift(stream);
  }

  get #isFull(): boolean {
    return (
      this.pacer?.isFull === true ||
      this.#congestedBytes > 0 ||
      this.#writeBytes >= MAX_WRITE_BYTES ||
      this.#turn === "awaited" ||
      this.#isClosed
    );
  }

  /** Returns whether the connection may do much work now. If not, `run` follows. */
  #takeTime(): boolean {
    if (this.#turns === null || this.#turn === "own" || this.#memory.isUrgent || this.#turns.hasTime)
      return true;
    if (this.#turn === "none") this.#turns.add(this, this);
    this.#turn = "awaited";
    return false;
  }

  /** Ends the turn of this connection, because an empty piece says that the next one is slow to make. `run` follows. */
  #pause(stream: Stream, turns: TurnQueue): void {
    this.#addReady(stream);
    if (this.#turn !== "awaited") turns.add(this, this);
    this.#turn = "awaited";
  }

  /** Returns whether the stream may make its next piece. If not, it becomes ready when it may. */
  #takeRoom(stream: Stream, { nextPiece, unmadeBytes, hasBegun }: OutgoingData): boolean {
    // A stream that has stalled goes on without room: its peer may finish this message before it reads those that have some.
    if (!hasBegun) {
      const bytes = nextPiece === null ? PIECE_BYTES : Math.min(PIECE_BYTES, unmadeBytes);
      const claim = stream.claimDeparture(bytes, () => {
        this.#addReady(stream);
        this.flushSoon();
      });
      if (!claim.isGranted) return false;
    }
    if (this.#takeTime()) return true;
    this.#addReady(stream);
    return false;
  }

  /** Lets a stream have its turn. Returns false if it has nothing more to send, or waits for a window. */
  #sendSome(stream: Stream): boolean {
    for (let turnBytes = 0; turnBytes < MAX_TURN_BYTES;) {
      const next = stream.queue[0];
      if (next === undefined) return false;
      if (next.kind === "trailers") {
        stream.queue.shift();
        this.headers(stream, next.fixed, next.others, true);
        return false;
      }
      if (this.pacer?.isFull === true) return true;
      const sentBytes = this.#sendData(stream, next);
      if (sentBytes === null) return false;
      turnBytes += sentBytes;
    }
    return true;
  }

  /** Sends a DATA frame. Returns its size, or null if it has to wait for a window or for memory. */
  #sendData(stream: Stream, next: OutgoingData): number | null {
    const windowBytes = Math.max(0, Math.min(stream.sendWindowBytes, this.#windowBytes, MAX_TURN_BYTES));
    // An answer that is not encoded yet takes no memory while it waits. Data without content needs no window.
    if (windowBytes === 0 && (typeof next.content === "function" || next.content.length > 0)) return null;
    if (typeof next.content === "function") {
      if (!this.#takeRoom(stream, next)) return null;
      next.content = next.content();
      if (stream.isClosed) return null;
      if (next.content.length === 0 && next.nextPiece !== null && this.#turns !== null) {
        next.content = next.nextPiece;
        this.#pause(stream, this.#turns);
        return null;
      }
      next.unmadeBytes -= next.content.length;
      stream.holdUnsent(next.content.length);
      stream.departure?.growTo(next.content.length);
    }
    const { content, sentBytes } = next;
    const pacedBytes = this.pacer?.admit(content.length - sentBytes) ?? windowBytes;
    const end = Math.min(
      content.length,
      sentBytes + Math.min(windowBytes, pacedBytes, this.#peer.maxFrameBytes),
    );
    const isComplete = end === content.length;
    const isLast = isComplete && next.isLast;
    if (!isComplete && this.frames.length < PROMPT_BYTES)
      this.#reserve(
        stream,
        Math.min(content.length - sentBytes, this.pacer === null ? Infinity : pacedBytes),
      );
    this.frames.dataOf(isLast ? FLAG.endStream : 0, stream.id, content, sentBytes, end);
    const byteLength = end - sentBytes;
    next.sentBytes = end;
    this.pacer?.sent(byteLength, isComplete);
    this.#gathered(stream, byteLength, isComplete);
    if (isComplete) this.#sent(stream, next, content.length);
    return byteLength;
  }

  /** Counts a DATA frame. `isComplete`: it ends a message or a piece. */
  #gathered(stream: Stream, byteLength: number, isComplete: boolean): void {
    this.flushSoon();
    if (stream.traffic !== null) stream.traffic.sentBytes += byteLength;
    stream.sendWindowBytes -= byteLength;
    this.#windowBytes -= byteLength;
    this.#writeBytes += byteLength;
    this.#bytesSincePing += byteLength;
    if (!isComplete && byteLength < MIN_USEFUL_BYTES) return;
    stream.sentFrames += 1;
    this.#memory.hasRead = true;
    this.#listener.progressed();
  }

  /** Lets the next write take as much of `restBytes` as it can without being copied on the way. */
  #reserve(stream: Stream, restBytes: number): void {
    const bytes = Math.min(
      restBytes,
      stream.sendWindowBytes,
      this.#windowBytes,
      MAX_WRITE_BYTES + MAX_TURN_BYTES,
    );
    this.frames.reserve(bytes + Math.ceil(bytes / this.#peer.maxFrameBytes) * FRAME_HEADER_BYTES + 64);
  }

  /**
   * A piece has left. The stream keeps its room until the last one has: otherwise all streams would begin their messages, and a peer
   * that takes one at a time might wait for one that has no room.
   */
  #sent(stream: Stream, next: OutgoingData, byteLength: number): void {
    stream.holdUnsent(-byteLength);
    if (next.nextPiece !== null && next.unmadeBytes > 0) {
      next.content = next.nextPiece;
      next.sentBytes = 0;
      next.hasBegun = true;
      return;
    }
    stream.queue.shift();
    if (!stream.keepsDeparture) stream.departure?.release();
    if (next.isLast) this.#listener.ended(stream);
    else if (stream.queue.length === 0) stream.listener?.drained();
  }

  #write(): void {
    this.#isFlushDue = false;
    this.#writeBytes = 0;
    writeLastAnswers = null;
    if (this.#isClosed || this.#socket.destroyed) return;
    if (this.#congestedBytes > 0) {
      if (this.frames.length > MAX_UNREAD_BYTES) this.#listener.overflowed();
      return;
    }
    this.#writeFrames();
    this.send();
  }

  #writeFrames(): void {
    const { length } = this.frames;
    if (length === 0 || this.#isClosed || this.#socket.destroyed || this.#congestedBytes > 0) return;
    if (this.frames.writeTo(this.#socket)) return;
    this.#congestedBytes = length;
    this.#memory.addUnsent(length);
  }
}
