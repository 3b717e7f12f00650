import { DEFAULT_MAX_FRAME_BYTES } from "./http2/frame.ts";
import { LengthPrefixedRecordReader } from "./http2/record-reader.ts";
import type { Stream } from "./http2/stream.ts";
import { LENGTH_PREFIX_BYTES } from "./message.ts";
import { borrowBuffer, returnBufferToPool } from "./spare-buffers.ts";
import { GrpcError, STATUS } from "./status.ts";

export interface MessageReceiver {
  /** Receives a complete message, which the receiver may keep. */
  onMessage(message: Buffer): void;
  /** Receives a compressed message. If this method is absent, compressed messages fail the call. */
  onCompressedMessage?(message: Buffer): void;
  /**
   * Returns whether the receiver is ready for a message of this size. If it returns false, flow control holds back the
   * rest of the message until the receiver calls `openWindowForMessage`.
   */
  isReadyForMessage?(byteLength: number): boolean;
}

/** Splits the data of an HTTP/2 stream into gRPC messages. */
export class MessageReader extends LengthPrefixedRecordReader {
  readonly #stream: Stream;
  readonly #maxMessageBytes: number;
  readonly #receiver: MessageReceiver;
  readonly #usesBufferPool: boolean;
  /** The pooled buffer of the last message, to be returned by `releaseBuffer`. */
  #pooledBuffer: Buffer | null = null;

  /** If `borrows` is set, messages are read into pooled buffers, and are valid only until `releaseBuffer` is called. */
  constructor(stream: Stream, maxMessageBytes: number, receiver: MessageReceiver, borrows = false) {
    super(LENGTH_PREFIX_BYTES);
    this.#usesBufferPool = borrows;
    this.#stream = stream;
    this.#maxMessageBytes = maxMessageBytes;
    this.#receiver = receiver;
  }

  /**
   * Parses `bytes[start..end)`, and delivers each complete message. Throws GrpcError if a message is too large or
   * unexpectedly compressed. Errors from the receiver propagate.
   */
  override read(bytes: Buffer, start: number, end: number): void {
    const { partialRecordBytes } = this;
    super.read(bytes, start, end);
    if (this.partialRecordBytes !== partialRecordBytes)
      this.#stream.chargeMemory(this.partialRecordBytes - partialRecordBytes);
    this.openWindowForMessage();
  }

  /** Opens the flow-control window for the remainder of a partly received message, if the receiver accepts its size. */
  openWindowForMessage(): void {
    const { recordBytesYetToArrive } = this;
    const messageBytes = this.partialRecordBytes + recordBytesYetToArrive;
    if (recordBytesYetToArrive === 0 || this.#receiver.isReadyForMessage?.(messageBytes) !== false)
      this.#stream.openWindowForMessage(recordBytesYetToArrive, messageBytes);
  }

  /** Returns the last message's buffer to the pool. */
  releaseBuffer(): void {
    if (this.#pooledBuffer !== null && this.partialRecordBytes === 0) returnBufferToPool(this.#pooledBuffer);
    this.#pooledBuffer = null;
  }

  protected override allocate(byteLength: number): Buffer {
    // A pooled buffer can be twice the requested size. So a large message gets one only if memory is reserved for it.
    const isBorrowed =
      this.#usesBufferPool && (this.hasReservedMemory || byteLength <= 4 * DEFAULT_MAX_FRAME_BYTES);
    return isBorrowed ? (this.#pooledBuffer = borrowBuffer(byteLength)) : super.allocate(byteLength);
  }

  /** Returns an outgrown buffer to the pool. It held an incomplete message, so the receiver has no view of it. */
  protected override grow(former: Buffer | null, usedBytes: number, byteLength: number): Buffer {
    const isPooled = former !== null && former === this.#pooledBuffer;
    if (isPooled) this.#pooledBuffer = null;
    const larger = super.grow(former, usedBytes, byteLength);
    if (isPooled) returnBufferToPool(former);
    return larger;
  }

  protected override get hasReservedMemory(): boolean {
    return (
      this.#stream.inboundMemoryReservation?.isGranted === true ||
      this.#stream.memory.isHighPriorityConnection
    );
  }

  protected lengthOfRecordAt(bytes: Buffer, at: number): number {
    const length = bytes.readUInt32BE(at + 1);
    if (length > this.#maxMessageBytes) {
      // Use grpc-go's wording, which Kubernetes and other clients match on.
      const message = `grpc: received message larger than max (${length} vs. ${this.#maxMessageBytes})`;
      throw new GrpcError(STATUS.resourceExhausted, message);
    }
    return LENGTH_PREFIX_BYTES + length;
  }

  protected onRecord(bytes: Buffer, at: number, end: number): void {
    // An earlier message in the same DATA frame may have ended the call.
    if (this.#stream.isClosed) return;
    if (this.#stream.messageCounts !== null) this.#stream.messageCounts.received += 1;
    const message = this.#sliceOrCopyMessage(bytes, at + LENGTH_PREFIX_BYTES, end);
    if (bytes[at] === 0) this.#receiver.onMessage(message);
    else if (bytes[at] === 1 && this.#receiver.onCompressedMessage !== undefined)
      this.#receiver.onCompressedMessage(message);
    else throw new GrpcError(STATUS.internal, "compressed message without grpc-encoding");
  }

  /**
   * Returns `bytes[start..end)` as a buffer that the receiver can keep. A small message is copied, because it may lie
   * in the socket's read buffer. A message that does not fit into one frame already has its own buffer.
   */
  #sliceOrCopyMessage(bytes: Buffer, start: number, end: number): Buffer {
    const byteLength = end - start;
    if (byteLength >= DEFAULT_MAX_FRAME_BYTES) return bytes.subarray(start, end);
    const message = this.allocate(byteLength);
    bytes.copy(message, 0, start, end);
    return message.length === byteLength ? message : message.subarray(0, byteLength);
  }
}
