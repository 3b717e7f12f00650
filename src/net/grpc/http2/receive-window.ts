/** Receive-side flow control for an HTTP/2 connection (RFC 9113 §5.2). */
import { LOAD_THRESHOLDS } from "../../../base/load-thresholds.ts";
import { FarWindow } from "../server/far-window.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { MemoryAccount } from "./memory-budget.ts";
import type { Outbox } from "./outbox.ts";
import { DEFAULT_WINDOW_BYTES, SETTING_ID } from "./settings.ts";
import { UploadDeadlockBreaker } from "./stall-watch.ts";
import type { Stream } from "./stream.ts";
import type { StreamTable } from "./stream-table.ts";
import { StreamLimit } from "./stream-limit.ts";
import type { Http2ConnectionOptions } from "./connection-options.ts";

/**
 * The stream window on connections from other members. It is large because a batch of log entries that exceeds the
 * window needs an extra round trip.
 */
const PRIORITY_STREAM_WINDOW_BYTES = 2 * 1024 * 1024;

/**
 * The reduced stream window of a connection that uses too much memory. With the default window of 64 KiB, 1,000 calls
 * could send about 64 MiB before flow control stops them.
 */
const THROTTLED_STREAM_WINDOW_BYTES = 1024;

/** The stream window while there are too many connections for the default window. */
const CROWDED_STREAM_WINDOW_BYTES = 8 * 1024;

/** A connection's stream windows shrink when the connection holds this much memory. */
const SHRINK_WINDOWS_AT_BYTES = 4 * 1024 * 1024;
const SHRINK_WINDOWS_AT_BYTES_IF_MEMORY_LOW = 128 * 1024;

/**
 * The fixed memory cost of an open stream. Shrinking the windows would not reduce it, so it is ignored when deciding
 * whether to shrink them.
 */
const STREAM_BASELINE_MEMORY_BYTES = 2048;

/** Smaller reservations are rounded up to this size, so that a quota cannot be split into thousands of tiny reservations. */
const MIN_MEMORY_RESERVATION_BYTES = 16 * 1024;

export class ReceiveWindow {
  /** The window that each new stream starts with. It shrinks while the connection uses too much memory. */
  streamWindowBytes: number;
  /**
   * The bytes by which the peer may exceed a window that has shrunk. The peer may have sent them before it saw the
   * SETTINGS frame with the smaller size.
   */
  bytesAllowedBeyondWindow = 0;
  readonly deadlockBreaker: UploadDeadlockBreaker;
  readonly streamLimit: StreamLimit;
  /** Null at a client. */
  readonly farWindow: FarWindow | null;
  readonly #outbox: Outbox;
  readonly #streams: StreamTable;
  readonly #memory: MemoryAccount;
  readonly #defaultWindowBytes: number;
  readonly #isClient: boolean;
  /** The bytes that remain in the connection-level receive window. */
  #remainingWindowBytes = DEFAULT_WINDOW_BYTES;

  constructor(
    socket: ByteStream,
    outbox: Outbox,
    streams: StreamTable,
    memory: MemoryAccount,
    options: Http2ConnectionOptions,
  ) {
    const { streamWindowBytes, role } = options;
    this.streamLimit = new StreamLimit(outbox, streams, memory, options);
    memory.onWaitEnded = () => this.streamLimit.update();
    memory.onFairShareShrunk = () => {
      this.#adjustStreamWindows();
      this.streamLimit.update();
    };
    this.deadlockBreaker = new UploadDeadlockBreaker(memory, streams, outbox);
    this.#outbox = outbox;
    this.#streams = streams;
    this.#memory = memory;
    this.#defaultWindowBytes = streamWindowBytes;
    this.#isClient = role === "client";
    this.farWindow = this.#isClient
      ? null
      : new FarWindow(socket, outbox, memory, () => this.onDataReceived(0));
    this.streamWindowBytes = this.#unthrottledWindowBytes;
    if (this.streamWindowBytes < streamWindowBytes) this.bytesAllowedBeyondWindow = DEFAULT_WINDOW_BYTES;
  }

  /**
   * Accounts for an incoming DATA frame before it is handled, and adjusts the windows. It is also called with a
   * `byteLength` of 0 when the connection opens or the windows may grow, to send them to the peer.
   */
  onDataReceived(byteLength: number): void {
    this.#adjustStreamWindows();
    this.#remainingWindowBytes -= byteLength;
    const { fairShareBytes, requestMemory } = this.#memory;
    const fullBytes = this.#isTrusted
      ? LOAD_THRESHOLDS.trustedConnectionWindowBytes
      : Math.min(
          LOAD_THRESHOLDS.clientConnectionWindowBytes + this.#farWindowBytes,
          Math.max(DEFAULT_WINDOW_BYTES, Math.floor(fairShareBytes) + requestMemory.reservedBytes),
        );
    const thresholdBytes = Math.min(
      fullBytes / 2,
      this.#isTrusted ? Infinity : LOAD_THRESHOLDS.windowUpdateBytes,
    );
    if (fullBytes - this.#remainingWindowBytes < thresholdBytes) return;
    this.sendWindowUpdate(0, fullBytes - this.#remainingWindowBytes);
    this.#remainingWindowBytes = fullBytes;
  }

  /** Shrinks the stream windows if the connection holds too much memory, and restores them when it holds none. */
  #adjustStreamWindows(): void {
    const { budget, chargedBytes } = this.#memory;
    const heldBytes = this.#isTrusted
      ? 0
      : chargedBytes - this.#streams.countTowardStreamLimit * STREAM_BASELINE_MEMORY_BYTES;
    const maxHeldBytes = budget.needsSmallReceiveWindows
      ? Math.min(SHRINK_WINDOWS_AT_BYTES_IF_MEMORY_LOW, this.#memory.fairShareBytes / 2)
      : SHRINK_WINDOWS_AT_BYTES;
    const unthrottledBytes = this.#unthrottledWindowBytes;
    if (heldBytes > maxHeldBytes) this.#resizeStreamWindows(THROTTLED_STREAM_WINDOW_BYTES);
    else if (heldBytes <= 0 || unthrottledBytes < this.streamWindowBytes || this.#isWidening)
      this.#resizeStreamWindows(unthrottledBytes);
  }

  get #farWindowBytes(): number {
    return this.farWindow?.bytes ?? 0;
  }

  /** A far window opens during the request that has asked for it, so that the next request need not wait. */
  get #isWidening(): boolean {
    return (
      this.streamWindowBytes >= this.#defaultWindowBytes && this.#farWindowBytes > this.streamWindowBytes
    );
  }

  get #isTrusted(): boolean {
    return this.#isClient || this.#memory.isHighPriorityConnection;
  }

  /** The default or far window, or less if that would exceed the connection's fair share. It changes in large steps, and so rarely. */
  get #unthrottledWindowBytes(): number {
    if (this.#memory.isHighPriorityConnection) return PRIORITY_STREAM_WINDOW_BYTES;
    const { fairShareBytes } = this.#memory;
    if (this.#isClient || fairShareBytes >= this.#defaultWindowBytes)
      return Math.max(this.#defaultWindowBytes, this.#farWindowBytes);
    return fairShareBytes >= CROWDED_STREAM_WINDOW_BYTES * 2
      ? CROWDED_STREAM_WINDOW_BYTES
      : THROTTLED_STREAM_WINDOW_BYTES;
  }

  sendWindowUpdate(streamId: number, increment: number): void {
    this.#outbox.frames.appendWindowUpdate(streamId, increment);
    this.#outbox.flushSoon();
  }

  /** Reserves memory for a message that exceeds its stream's window. Opens the window once the memory is granted. */
  reserveForMessage(stream: Stream): void {
    if (this.#memory.isHighPriorityConnection)
      return stream.growReceiveWindowTo(stream.messageBytesYetToArrive);
    if (stream.inboundMemoryReservation?.isGranted === false) return;
    this.farWindow?.onLargeRequest(stream.messageBytes);
    // Release the previous message's reservation.
    stream.releaseInboundMemory();
    const open = (): void => {
      const refusal = this.#memory.reasonToRefuseUpload(stream.messageBytesYetToArrive);
      if (refusal !== null && stream.listener?.refuseForLackOfMemory !== undefined) {
        this.#memory.reportRefusal(refusal);
        return stream.listener.refuseForLackOfMemory(refusal);
      }
      stream.growReceiveWindowTo(stream.messageBytesYetToArrive);
      this.deadlockBreaker.recordProgress();
    };
    this.deadlockBreaker.resetRaisedMemoryLimitIfIdle();
    stream.inboundMemoryReservation = this.#memory.requestMemory.reserve(
      Math.max(stream.messageBytesYetToArrive, MIN_MEMORY_RESERVATION_BYTES),
      open,
    );
    if (stream.inboundMemoryReservation.isGranted) open();
    else this.deadlockBreaker.onRequestWaitingForMemory();
  }

  /** Changes the windows of all streams (RFC 9113 §6.9.2). */
  #resizeStreamWindows(windowBytes: number): void {
    const growth = windowBytes - this.streamWindowBytes;
    if (growth === 0) return;
    this.streamWindowBytes = windowBytes;
    this.bytesAllowedBeyondWindow = Math.max(
      this.bytesAllowedBeyondWindow,
      Math.abs(growth),
      this.#defaultWindowBytes,
    );
    this.#outbox.frames.appendSettings([[SETTING_ID.initialWindowBytes, windowBytes]]);
    this.#outbox.flushSoon();
    for (const stream of this.#streams) {
      const wasOpen = stream.receiveWindowBytes > 0;
      stream.receiveWindowBytes += growth;
      if (stream.messageBytesYetToArrive === 0) {
        if (wasOpen && stream.receiveWindowBytes <= 0) stream.replenishWindow();
      } else if (stream.inboundMemoryReservation?.isGranted === true)
        stream.growReceiveWindowTo(stream.messageBytesYetToArrive);
      else stream.openWindowForMessage(stream.messageBytesYetToArrive, stream.messageBytes);
    }
  }
}
