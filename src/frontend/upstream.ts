import type { GrpcCallOptions } from "../net/grpc/client/client-call.ts";
import { ClientStream } from "../net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../net/grpc/client/client.ts";
import type { Slot } from "../net/grpc/gate.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";

/** A message of at least this size reserves memory first. Smaller ones are bounded by the stream's flow-control window. */
const MIN_BYTES_NEEDING_RESERVATION = 64 * 1024;

/**
 * A member's response stream that is relayed to a client.
 *
 * With 1,000 watch streams, a single put of 1 MB could make the frontend buffer 1 GB. So a large message is received
 * only after the client's call has got a slot at the gate. The slot is released when the next message is
 * requested.
 */
export class UpstreamStream extends ClientStream {
  /** Called when the response headers arrive. */
  onResponseHeaders?: () => void;
  readonly #downstream: ServerCall;
  /** The memory reservation for the message that is being received. */
  #memoryForIncomingMessage: Slot | null = null;
  readonly #reservationsByMessage = new Map<Buffer, Slot>();

  constructor(client: GrpcClient, path: string, options: GrpcCallOptions, downstream: ServerCall) {
    super(client, path, options);
    this.#downstream = downstream;
  }

  override async *[Symbol.asyncIterator](): AsyncGenerator<Buffer> {
    for await (const message of super[Symbol.asyncIterator]()) {
      yield message;
      this.#reservationsByMessage.get(message)?.release();
      this.#reservationsByMessage.delete(message);
    }
  }

  isReadyForMessage(byteLength: number): boolean {
    if (byteLength < MIN_BYTES_NEEDING_RESERVATION) return true;
    this.#memoryForIncomingMessage ??= this.#downstream.memory.takeSlotForProxiedMessage(byteLength, () =>
      this.call.openWindowForMessage(),
    );
    return this.#memoryForIncomingMessage.isGranted || this.#memoryForIncomingMessage.isReleased;
  }

  override onMessage(message: Buffer): void {
    if (this.#memoryForIncomingMessage !== null)
      this.#reservationsByMessage.set(message, this.#memoryForIncomingMessage);
    this.#memoryForIncomingMessage = null;
    super.onMessage(message);
  }

  /** Releases all memory reservations. Must be called after the call has ended. */
  releaseMemory(): void {
    for (const claim of [this.#memoryForIncomingMessage, ...this.#reservationsByMessage.values()])
      claim?.release();
  }
}
