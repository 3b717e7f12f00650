/** Manages the reservations that one call holds in its server's MemoryBudget. */
import type { Slot, SlotSize } from "../gate.ts";
import type { MemoryReservation } from "../http2/memory-semaphore.ts";
import type { CallRecord } from "./call-record.ts";
import type { RequestDecompressor } from "./gzip-requests.ts";
import type { Stream } from "../http2/stream.ts";
import { GrpcError, overloadedError, STATUS } from "../status.ts";
import type { ByteStream } from "../tcp-socket.ts";

/**
 * The estimated memory overhead of a running call. Each call reserves this much from `MemoryBudget.handlerMemoryQuota`, which
 * allows at most 4 MiB per connection and 12 MiB in total. So at most 1,024 calls run per connection, and 3,072 in total.
 */
export const CALL_OVERHEAD_BYTES = 4096;

/** Each operation of a transaction has a result, whose objects are larger than the operation's encoding. */
const RESULT_BYTES_PER_REQUEST_BYTE = 4;

/** The part of the budget for calls that wait at the gate. Beyond it, they keep further calls at their clients. */
const SHARE_OF_CALLS_AT_GATE = 1 / 4;

/** The estimated memory of a streaming call's handler. */
const OPEN_STREAM_BYTES = 8 * 1024;
/** A stream of the JSON gateway also has both ends of a connection of its own. */
const IN_PROCESS_STREAM_BYTES = 32 * 1024;

export class CallMemory {
  /** The call's decompressor, which holds a memory reservation of its own. Null without compression. */
  decompressor: Pick<RequestDecompressor, "releaseMemory"> | null = null;
  /**
   * Whether this is a member's call or a health check. Client calls may hold all memory while they wait for a leader, and
   * no leader can connect before its identity check is answered (dialing/identity-check.ts).
   */
  isVital = false;
  readonly #stream: Stream;
  readonly #record: Pick<CallRecord, "receivedBytes">;
  #memoryReservedForHandler: MemoryReservation | null = null;
  #onInsideGate: (() => void) | null = null;
  /** Whether the call's slot stands for its unsent response. */
  #isProxied = false;
  #hasCallEnded = false;
  #openStreamBytes = 0;

  constructor(stream: Stream, record: Pick<CallRecord, "receivedBytes">) {
    this.#record = record;
    this.#stream = stream;
  }

  /** Counts the memory of a streaming call until it ends. Throws GrpcError if there is no room for it. A vital one, which renews leases, is refused last. */
  holdForStreamingHandler({ isInProcess = false }: ByteStream, isVital: boolean): void {
    const refusal = this.holdWhileOpen(isInProcess ? IN_PROCESS_STREAM_BYTES : OPEN_STREAM_BYTES, isVital);
    if (refusal !== null) throw refusal;
  }

  /** Counts memory, such as that of a watch, until `releaseHeld` or the end of the call. Returns an error if there is no room. */
  holdWhileOpen(bytes: number, isVital: boolean = false): GrpcError | null {
    if (this.#hasCallEnded) return null;
    const { memory } = this.#stream;
    const reason = memory.holdForOpenStream(bytes, isVital);
    if (reason === null) this.#openStreamBytes += bytes;
    else memory.reportRefusal(reason);
    return reason === null ? null : overloadedError(reason);
  }

  releaseHeld(bytes: number): void {
    if (this.#hasCallEnded) return;
    this.#openStreamBytes -= bytes;
    this.#stream.memory.releaseForOpenStream(bytes);
  }

  /** Keeps the request's memory reserved until `reserveForHandler` has obtained memory for the handler. */
  keepRequestMemoryUntilHandlerRuns(): void {
    this.#stream.keepsInboundMemoryAfterMessage = true;
  }

  /**
   * Reserves memory for running the call's handler, until the call is answered. Returns true if the memory is granted
   * at once. Otherwise `waiter.granted` is called later, unless the call fails first.
   */
  reserveForHandler(bytes: number, waiter: { onMemoryGranted(): void }): boolean {
    const stream = this.#stream;
    const onGranted = (): void => {
      stream.releaseInboundMemory();
      waiter.onMemoryGranted();
    };
    this.#memoryReservedForHandler = stream.memory.handlerMemoryQuota.reserve(bytes, onGranted, this.isVital);
    if (this.#memoryReservedForHandler.isGranted) stream.releaseInboundMemory();
    return this.#memoryReservedForHandler.isGranted;
  }

  /**
   * Releases the memory reserved for running the handler. A call can do this before a long wait, so that thousands of
   * waiting calls do not exhaust the server's memory budget. Its request should be small, because the request stays in
   * memory.
   */
  releaseHandlerMemory(): void {
    this.#memoryReservedForHandler?.release();
  }

  /**
   * Releases the memory reserved for receiving and decompressing the request. Called before a long wait, so that other
   * requests can arrive meanwhile.
   */
  releaseRequestMemory(): void {
    this.#stream.releaseInboundMemory();
    this.decompressor?.releaseMemory();
  }

  /** How many bytes the client's flow-control window allows on this call. */
  get sendWindowBytes(): number {
    return this.#stream.sendWindowBytes;
  }

  /**
   * Asks the gate for a slot, and returns whether it is granted at once. If not, use `whenInsideGate`. A call has one slot
   * at a time. It keeps the slot until `leaveGate`, or until its handler has finished and its last byte has left.
   */
  tryEnterGate(size: SlotSize): boolean {
    if (this.#hasCallEnded) return false;
    const stream = this.#stream;
    stream.workSlot?.resize(size);
    return (stream.workSlot ?? stream.takeWorkSlot(size, () => this.#onInsideGate?.())).isGranted;
  }

  /** Resolves when the slot that was asked for is granted, or the call has ended. */
  whenInsideGate(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#hasCallEnded || this.#stream.workSlot?.isGranted === true) resolve();
      else this.#onInsideGate = resolve;
    });
  }

  /**
   * Resolves when the call has a slot of this size. Rejects with GrpcError if the call ends first. `heldBytes` is what the
   * call holds besides its request while it waits.
   */
  async enterGate(size: SlotSize, heldBytes: number = 0): Promise<void> {
    if (!this.tryEnterGate(size)) {
      this.#makeWayForSmallCalls(heldBytes);
      await this.whenInsideGate();
    }
    if (this.#hasCallEnded) throw new GrpcError(STATUS.cancelled, "context canceled");
    // The gauge then collects the garbage of earlier work, if memory is short.
    this.#stream.memory.budget.gauge?.recordAllocation(size.keptBytes);
  }

  /** Runs `work` once the call has a slot of this size, and synchronously if it need not wait. Rejects like `enterGate`. */
  runInsideGate<R>(size: SlotSize, work: (hasWaited: boolean) => Promise<R>): Promise<R> {
    if (!this.tryEnterGate(size)) return this.enterGate(size).then(() => work(true));
    this.#stream.memory.budget.gauge?.recordAllocation(size.keptBytes);
    return work(false);
  }

  /** Moves a call that waits at the gate out of the memory for running handlers, which small calls need too. */
  #makeWayForSmallCalls(heldBytes: number): void {
    const { handlerMemorySemaphore, maxBytes } = this.#stream.memory.budget;
    this.#shrinkHandlerMemoryToRequest(heldBytes);
    if (handlerMemorySemaphore.bytesExemptFromTotalLimit < SHARE_OF_CALLS_AT_GATE * maxBytes)
      this.#memoryReservedForHandler?.exemptFromTotalLimit();
  }

  #shrinkHandlerMemoryToRequest(heldBytes: number = 0): void {
    this.#memoryReservedForHandler?.shrinkTo(
      CALL_OVERHEAD_BYTES + RESULT_BYTES_PER_REQUEST_BYTE * this.#record.receivedBytes + heldBytes,
    );
  }

  /** Reports what the work still holds while its answer is sent. */
  keepInsideGate(keptBytes: number): void {
    this.#stream.workSlot?.resizeKept(keptBytes);
  }

  leaveGate(): void {
    this.#stream.releaseWorkSlot();
  }

  /**
   * Updates both memory reservations of a proxied call:
   * - The call's slot at the gate becomes `bytes`, and lasts until the call closes.
   * - The handler's reservation becomes the call's overhead plus `keptBytes`, the data that the handler still holds,
   *   such as the request.
   *
   * The handler's reservation also stops counting against the limit that all clients share, so a slow reader does not
   * block other clients. It still counts against this client's own limit.
   *
   * Returns false if the slot is not granted yet. The caller must then use `whenInsideGate`.
   */
  reserveForProxiedResponse(bytes: number, keptBytes: number): boolean {
    if (this.#hasCallEnded) return false;
    this.#isProxied = true;
    const isGranted = this.tryEnterGate({ keptBytes: bytes, chunkBytes: 0 });
    this.#memoryReservedForHandler?.exemptFromTotalLimit();
    this.#memoryReservedForHandler?.resize(CALL_OVERHEAD_BYTES + keptBytes);
    return isGranted;
  }

  /** Asks the gate for a slot for one message of a proxied stream. The caller must release it. */
  takeSlotForProxiedMessage(bytes: number, onGranted: () => void): Slot {
    return this.#stream.memory.gate.takeSlot(this.#stream, { keptBytes: bytes, chunkBytes: 0 }, onGranted);
  }

  /** Wakes a pending `whenInsideGate` when the call has been answered or cancelled. */
  onCallEnded(): void {
    if (this.#openStreamBytes > 0) this.releaseHeld(this.#openStreamBytes);
    this.#hasCallEnded = true;
    this.#onInsideGate?.();
  }

  /** Releases a finished handler's memory, except for what is needed until the client has read the response. */
  onHandlerFinished(hasLongMessage: boolean): void {
    const { unsentBytes, isClosed } = this.#stream;
    if (hasLongMessage && !isClosed) {
      // The result is kept until it is encoded. Without the reservation, results could pile up faster than they are sent.
      this.#shrinkHandlerMemoryToRequest();
      return this.#memoryReservedForHandler?.startTimeout();
    }
    if (unsentBytes === 0 || this.#isProxied) return this.releaseHandlerMemory();
    // The unsent bytes count against this client's own limit, but not against the limit that all clients share. A
    // client that stops reading therefore blocks only its own new calls.
    this.#memoryReservedForHandler?.exemptFromTotalLimit();
    this.#memoryReservedForHandler?.resize(unsentBytes);
  }
}
