/** The client's end of a stream of multiplexed calls (../multiplexing.ts). */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import type { ByteChain } from "../../../base/byte-chain.ts";
import { sliceOrCopy } from "../../../base/slice-or-copy.ts";
import { SequentialIdMap } from "../../../base/sequence-map.ts";
import { MAX_TIMER_MS } from "../../../base/time.ts";
import type { Http2Connection } from "../http2/connection.ts";
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import { LENGTH_PREFIX_BYTES } from "../message.ts";
import { decodeErrorResponse, CALL_ID_BYTES, MULTIPLEXED_HEADER } from "../multiplexing.ts";
import { GrpcError, STATUS } from "../status.ts";
import {
  ClientCall,
  type CallEnd,
  type GrpcCallOptions,
  type ResponseHandler,
  type UnaryCallback,
} from "./client-call.ts";

const STREAM_CALL_OPTIONS: GrpcCallOptions = { timeoutMs: Infinity, metadata: [[MULTIPLEXED_HEADER, "1"]] };
const SUCCESSFUL_CALL_END: CallEnd = { error: null, isUnprocessed: false };
/** Call ids wrap at 30 bits to stay unboxed integers. No call remains in flight long enough for its id to be reused. */
const CALL_ID_MASK = 2 ** 30 - 1;
/** A scratch buffer for the length prefix and the call id, shared by all calls. */
const HEADER_SCRATCH = Buffer.alloc(LENGTH_PREFIX_BYTES + CALL_ID_BYTES);

interface PendingCall {
  readonly id: number;
  readonly sentAtMs: number;
  readonly deadlineAtMs: number;
  readonly onDone: UnaryCallback;
}

export class UnaryCallMultiplexer implements ResponseHandler {
  readonly #connection: Http2Connection;
  readonly #stream: ClientCall;
  readonly #onCallTimeout: (sentAtMs: number) => void;
  readonly #pending = new SequentialIdMap<PendingCall>();
  #state: "offered" | "open" | "closing" | "ended" = "offered";
  #hasServerAcceptedStream = false;
  #isIdle = false;
  #nextCallId = 0;
  /**
   * One timer for the deadlines of all pending calls. It fires no later than the earliest deadline. It is not reset
   * when a call completes, so it may fire when no call is due.
   */
  #deadlineTimer: ReturnType<typeof setTimeout> | undefined;
  #timerFiresAtMs = Infinity;

  /**
   * Opens the stream that the multiplexed calls share. Requires `connection.canOpenStream`. When a call times out,
   * `onTimeout` is called before the call's `done`.
   */
  constructor(
    connection: Http2Connection,
    fields: CacheableHeaders,
    maxMessageBytes: number,
    onTimeout: (sentAtMs: number) => void,
  ) {
    this.#connection = connection;
    this.#onCallTimeout = onTimeout;
    this.#stream = new ClientCall(this, STREAM_CALL_OPTIONS, maxMessageBytes, () => {});
    this.#stream.start(connection, fields);
    this.#setIdle(true);
    declarePendingWork("multiplexed calls that wait for an answer", () => this.#pending.size);
  }

  /**
   * Whether a new shared stream should be opened, because this one has ended, for example by a proxy's timeout. Always
   * false if the server never accepted this stream.
   */
  get needsReplacement(): boolean {
    return this.#hasServerAcceptedStream && this.#state === "ended";
  }

  /**
   * Sends a unary call on the shared stream. Returns false, without sending anything, if the request cannot be written
   * at once.
   */
  tryCall(request: Uint8Array | ByteChain, timeoutMs: number, done: UnaryCallback): boolean {
    if (this.#state !== "open") return false;
    const id = this.#nextCallId;
    this.#connection.refreshRttIfIdle();
    HEADER_SCRATCH.writeUInt32BE(CALL_ID_BYTES + request.length, 1);
    HEADER_SCRATCH.writeUInt32BE(id, LENGTH_PREFIX_BYTES);
    if (!this.#stream.trySendWithoutQueueing(HEADER_SCRATCH, request)) return false;
    const sentAtMs = performance.now();
    const deadlineMs = sentAtMs + timeoutMs;
    this.#nextCallId = (id + 1) & CALL_ID_MASK;
    this.#pending.set(id, { id, sentAtMs, deadlineAtMs: deadlineMs, onDone: done });
    this.#setIdle(false);
    if (deadlineMs < this.#timerFiresAtMs) this.#setDeadlineTimer(deadlineMs);
    return true;
  }

  /** Refuses new calls, and closes the stream once the in-flight calls have ended. */
  close(): void {
    if (this.#state === "ended") return;
    this.#state = "closing";
    if (this.#pending.size === 0) this.#stream.cancel();
  }

  onResponseHeaders(): void {
    this.#hasServerAcceptedStream = true;
    if (this.#state === "offered") this.#state = "open";
  }

  onMessage(message: Buffer): void {
    if (message.length <= CALL_ID_BYTES) throw new GrpcError(STATUS.internal, "an answer without a status");
    this.#stream.replenishWindow();
    // A call that has timed out is no longer pending, so its late response is dropped.
    const call = this.#pending.get(message.readUInt32BE(0));
    if (call === undefined) return;
    const status = message.readUInt8(CALL_ID_BYTES);
    const content = sliceOrCopy(message, CALL_ID_BYTES + 1, message.length);
    if (status === STATUS.ok) this.#finish(call, content, SUCCESSFUL_CALL_END);
    else this.#finish(call, null, { error: decodeErrorResponse(status, content), isUnprocessed: false });
  }

  /** Fails all pending calls. Their outcome is unknown: whatever the stream's status, the server may have processed them. */
  onCallEnded(end: CallEnd): void {
    this.#state = "ended";
    this.#setIdle(false);
    clearTimeout(this.#deadlineTimer);
    const error = new GrpcError(STATUS.unavailable, end.error?.message ?? "the stream has ended");
    for (const call of this.#pending.values()) this.#finish(call, null, { error, isUnprocessed: false });
  }

  onDrained(): void {}

  #finish({ id, onDone }: PendingCall, answer: Buffer | null, end: CallEnd): void {
    if (this.#pending.get(id) === undefined) return;
    this.#pending.delete(id);
    if (this.#pending.size === 0 && this.#state === "open") this.#setIdle(true);
    onDone(answer, end);
    if (this.#state === "closing") this.close();
  }

  #setIdle(isIdle: boolean): void {
    this.#connection.idleMultiplexerCount += Number(isIdle) - Number(this.#isIdle);
    this.#isIdle = isIdle;
  }

  #setDeadlineTimer(atMs: number): void {
    clearTimeout(this.#deadlineTimer);
    this.#timerFiresAtMs = atMs;
    const delayMs = Math.min(MAX_TIMER_MS, Math.ceil(Math.max(0, atMs - performance.now())));
    this.#deadlineTimer = setTimeout(() => this.#failExpiredCalls(), delayMs);
  }

  #failExpiredCalls(): void {
    this.#timerFiresAtMs = Infinity;
    if (this.#pending.size === 0) return;
    const nowMs = performance.now();
    for (const call of this.#pending.values()) {
      if (this.#state === "ended") return;
      if (call.deadlineAtMs <= nowMs) {
        this.#onCallTimeout(call.sentAtMs);
        const error = new GrpcError(STATUS.deadlineExceeded, "no answer in time");
        this.#finish(call, null, { error, isUnprocessed: false });
      } else if (call.deadlineAtMs < this.#timerFiresAtMs) this.#setDeadlineTimer(call.deadlineAtMs);
    }
  }
}
