import type { BytesOrProducer } from "../../../net/grpc/http2/stream.ts";
import { LENGTH_PREFIX_BYTES, lengthPrefixOf } from "../../../net/grpc/message.ts";
import type { ChunkedMessage } from "../../../net/grpc/server/server-call.ts";
import { CHUNK_RETRY_DELAY_MS, SimServerCall } from "./served-call.ts";

/** The server's end of a call with one request and many responses, without flow control. */
export class SimServerStream extends SimServerCall {
  onMessage: (message: Buffer) => void = () => {};
  onCancelled: (() => void) | null = null;
  readonly #sendQueue: {
    readonly rest: Iterator<Uint8Array>;
    readonly release: ChunkedMessage["release"];
  }[] = [];
  /** The bytes of a response message that is not complete yet. */
  #partialMessage: Buffer = Buffer.alloc(0);

  override send(content: BytesOrProducer): void {
    this.#enqueue([typeof content === "function" ? content() : content]);
  }

  sendPartOfMessage(content: BytesOrProducer): void {
    this.send(content);
  }

  override sendChunked({ byteLength, chunks, release }: ChunkedMessage): void {
    this.send(lengthPrefixOf(byteLength));
    this.#enqueue(chunks, release);
  }

  override end(): void {
    this.#enqueue([], () => super.end());
  }

  cancel(): void {
    if (this.isOver) return;
    this.isOver = true;
    this.onCancelled?.();
    this.handler?.onCancelled();
  }

  #enqueue(chunks: Iterable<Uint8Array>, release?: () => void): void {
    this.#sendQueue.push({ rest: chunks[Symbol.iterator](), release });
    if (this.isDrained) this.clock.defer(() => this.#flush());
    this.isDrained = false;
  }

  #flush(): void {
    this.runOrFailCall(() => {
      while (this.#sendQueue[0] !== undefined && !this.isOver) {
        const chunk = this.#sendQueue[0].rest.next();
        if (chunk.done === true) this.#sendQueue.shift()?.release?.();
        else if (chunk.value.length === 0) return;
        else this.#write(chunk.value);
      }
    });
    if (this.isOver) for (const { release } of this.#sendQueue.splice(0)) release?.();
    this.isDrained = this.#sendQueue.length === 0;
    if (this.isDrained) this.handler?.onDrained();
    else this.clock.setTimer(CHUNK_RETRY_DELAY_MS, () => this.#flush());
  }

  #write(bytes: Uint8Array): void {
    this.#partialMessage = Buffer.concat([this.#partialMessage, bytes]);
    while (this.#partialMessage.length >= LENGTH_PREFIX_BYTES) {
      const end = LENGTH_PREFIX_BYTES + this.#partialMessage.readUInt32BE(1);
      if (end > this.#partialMessage.length) return;
      this.onMessage(this.#partialMessage.subarray(LENGTH_PREFIX_BYTES, end));
      this.#partialMessage = this.#partialMessage.subarray(end);
    }
  }
}
