import type { BytesOrProducer } from "./http2/stream.ts";
import type { GrpcError } from "./status.ts";

/** The estimated memory overhead of a received message, in addition to its content. */
export const MESSAGE_OVERHEAD_BYTES = 128;

/** What ServerCall and ClientCall have in common. */
export interface StreamingCall {
  /** Whether the call's send queue is empty. */
  readonly isDrained: boolean;
  send(message: BytesOrProducer): void;
  /** Charges `bytes` to the call's memory account, or releases them if negative. */
  chargeMemory(bytes: number): void;
  /** Lets the peer send more. */
  replenishWindow(): void;
}

/**
 * An async interface to the messages of one streaming call. Backpressure limits buffering in both directions. The
 * receive window reopens only after all received messages have been consumed. `send` waits while the peer is not
 * reading.
 */
export abstract class MessageStream implements AsyncIterable<Buffer> {
  abstract readonly call: StreamingCall;
  #unreadMessages: Buffer[] = [];
  /** "complete" after the peer's last message, the error if the call failed, and null until then. */
  #inboundEndReason: "complete" | GrpcError | null = null;
  #wakeReader = (): void => {};
  #writersAwaitingDrain: (() => void)[] = [];

  /** Yields the peer's messages. Throws GrpcError if the call ends before the peer has sent its last one. */
  async *[Symbol.asyncIterator](): AsyncGenerator<Buffer> {
    // Yielded messages stay charged to the call's memory account until the next batch arrives, because the suspended
    // reader may still reference them.
    let readBytes = 0;
    for (;;) {
      const messages = this.#unreadMessages;
      this.#unreadMessages = [];
      if (messages.length > 0) {
        this.call.chargeMemory(-readBytes);
        readBytes = 0;
      }
      for (const message of messages) {
        readBytes += message.length + MESSAGE_OVERHEAD_BYTES;
        yield message;
      }
      if (this.#unreadMessages.length > 0) continue;
      if (this.#inboundEndReason === "complete") return;
      if (this.#inboundEndReason !== null) throw this.#inboundEndReason;
      this.call.replenishWindow();
      await new Promise<void>((resolve) => (this.#wakeReader = resolve));
    }
  }

  /** Sends a framed message (message.ts). Resolves when the send queue is empty, and rejects if the call fails. */
  async send(message: BytesOrProducer): Promise<void> {
    this.call.send(message);
    await this.waitUntilDrained();
  }

  /** Resolves when the send queue is empty, and rejects if the call fails. */
  async waitUntilDrained(): Promise<void> {
    for (;;) {
      if (this.#inboundEndReason !== null && this.#inboundEndReason !== "complete")
        throw this.#inboundEndReason;
      if (this.call.isDrained) return;
      await new Promise<void>((resolve) => this.#writersAwaitingDrain.push(resolve));
    }
  }

  onMessage(message: Buffer): void {
    this.call.chargeMemory(message.length + MESSAGE_OVERHEAD_BYTES);
    this.#unreadMessages.push(message);
    this.#wakeReader();
  }

  onDrained(): void {
    const writers = this.#writersAwaitingDrain;
    this.#writersAwaitingDrain = [];
    for (const wake of writers) wake();
  }

  /** Ends the incoming messages, and wakes all waiters. Called when the peer has sent its last message or the call has failed. */
  protected endInbound(end: "complete" | GrpcError): void {
    this.#inboundEndReason = end;
    this.#wakeReader();
    this.onDrained();
  }
}
