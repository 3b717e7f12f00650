/**
 * Decompresses the messages of a call with `grpc-encoding: gzip`. Answers are never compressed, which gRPC allows.
 *
 * A message of 16 KB can expand to 16 MB, which takes 50 ms. So each message first reserves memory, and is then
 * decompressed on another thread, up to the message size limit.
 */
import { gunzip } from "node:zlib";
import type { MemoryReservation } from "../http2/memory-semaphore.ts";
import type { Stream } from "../http2/stream.ts";
import type { MessageReceiver } from "../message-reader.ts";
import { GrpcError, STATUS } from "../status.ts";

/** The estimated memory overhead of a message queued for decompression, in addition to its content. */
const MESSAGE_OVERHEAD_BYTES = 128;

/**
 * The minimum memory reserved per compressed message. With 4 MiB of decompression memory per connection, at most 256
 * messages are queued for decompression.
 */
const MIN_MEMORY_RESERVATION_BYTES = 16 * 1024;

interface RequestMessageReceiver extends MessageReceiver {
  onClientHalfClosed(): void;
}

/** Decompresses a call's messages, and delivers them to the handler in order. */
export class RequestDecompressor implements RequestMessageReceiver {
  readonly #stream: Stream;
  readonly #maxMessageBytes: number;
  readonly #handler: RequestMessageReceiver;
  readonly #fail: (error: GrpcError) => void;
  /** The undelivered messages. The first is being decompressed. */
  #pendingMessages: { readonly bytes: Buffer; readonly isCompressed: boolean }[] = [];
  #memoryReservation: MemoryReservation | null = null;
  #hasClientHalfClosed = false;
  #isClosed = false;

  /** `fail` is called with errors that occur asynchronously, such as a failed decompression. */
  constructor(
    stream: Stream,
    maxMessageBytes: number,
    handler: RequestMessageReceiver,
    fail: (error: GrpcError) => void,
  ) {
    this.#stream = stream;
    this.#maxMessageBytes = maxMessageBytes;
    this.#handler = handler;
    this.#fail = fail;
  }

  get isBusy(): boolean {
    return this.#pendingMessages.length > 0;
  }

  onMessage(bytes: Buffer): void {
    if (this.isBusy) this.#add(bytes, false);
    else this.#handler.onMessage(bytes);
  }

  onCompressedMessage(bytes: Buffer): void {
    this.#add(bytes, true);
  }

  onClientHalfClosed(): void {
    this.#hasClientHalfClosed = true;
    if (!this.isBusy) this.#handler.onClientHalfClosed();
  }

  /** Releases the decompression memory. Does nothing while any message is undelivered. */
  releaseMemory(): void {
    if (!this.isBusy) this.#memoryReservation?.release();
  }

  /** Drops undelivered messages and releases their memory, when the call ends. */
  close(): void {
    this.#isClosed = true;
    for (const { bytes } of this.#pendingMessages.splice(0))
      this.#stream.chargeMemory(-bytes.length - MESSAGE_OVERHEAD_BYTES);
    this.#memoryReservation?.release();
  }

  #add(bytes: Buffer, isCompressed: boolean): void {
    if (this.#isClosed) return;
    this.#stream.chargeMemory(bytes.length + MESSAGE_OVERHEAD_BYTES);
    if (this.#pendingMessages.push({ bytes, isCompressed }) === 1) this.#reserveMemoryAndInflate(bytes);
  }

  #reserveMemoryAndInflate(bytes: Buffer): void {
    // The gzip trailer's last four bytes give the uncompressed size.
    const announced = bytes.length < 4 ? 0 : bytes.readUInt32LE(bytes.length - 4);
    const claimed = Math.max(MIN_MEMORY_RESERVATION_BYTES, Math.min(announced, this.#maxMessageBytes));
    const start = (): void => runSerially(() => this.#inflate(bytes));
    this.#memoryReservation?.release();
    this.#memoryReservation = this.#stream.memory.decompressionMemory.reserve(claimed, start);
    if (this.#memoryReservation.isGranted) start();
  }

  async #inflate(bytes: Buffer): Promise<void> {
    if (this.#isClosed) return;
    const outcome = await decompress(bytes, this.#maxMessageBytes);
    if (this.#isClosed) return;
    try {
      if (outcome instanceof GrpcError) throw outcome;
      // A unary request may still have to wait in a queue, so its decompressed size stays reserved until the call ends.
      if (this.#stream.keepsInboundMemoryAfterMessage) this.#memoryReservation?.resize(outcome.length);
      else this.#memoryReservation?.release();
      this.#deliverOldestMessage(outcome);
      while (this.#pendingMessages[0]?.isCompressed === false)
        this.#deliverOldestMessage(this.#pendingMessages[0].bytes);
      if (this.#pendingMessages[0] !== undefined)
        this.#reserveMemoryAndInflate(this.#pendingMessages[0].bytes);
      else if (this.#hasClientHalfClosed && !this.#isClosed) this.#handler.onClientHalfClosed();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#fail(error);
    }
  }

  #deliverOldestMessage(message: Buffer): void {
    this.#stream.chargeMemory(-(this.#pendingMessages.shift()?.bytes.length ?? 0) - MESSAGE_OVERHEAD_BYTES);
    this.#handler.onMessage(message);
  }
}

let decompressionQueueTail = Promise.resolve();

/** Runs one job at a time, so that decompression cannot occupy the thread pool that also fsyncs the Raft log. */
function runSerially(job: () => Promise<void>): void {
  decompressionQueueTail = decompressionQueueTail.then(job);
}

/** Decompresses a message, or resolves to an error with grpc-go's wording. */
function decompress(bytes: Buffer, maxBytes: number): Promise<Buffer | GrpcError> {
  return new Promise((resolve) => {
    gunzip(bytes, { maxOutputLength: maxBytes, chunkSize: 64 * 1024 }, (error, message) => {
      // Copy a short result, which is a view that would keep zlib's 64 KiB chunk alive.
      if (error === null) return resolve(message.length < 32 * 1024 ? Buffer.from(message) : message);
      const isTooLarge = "code" in error && error.code === "ERR_BUFFER_TOO_LARGE";
      resolve(
        isTooLarge
          ? new GrpcError(
              STATUS.resourceExhausted,
              `grpc: received message after decompression larger than max ${maxBytes}`,
            )
          : new GrpcError(STATUS.internal, `grpc: failed to decompress the message: ${error.message}`),
      );
    });
  });
}
