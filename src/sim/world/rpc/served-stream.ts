import type { Content } from "../../../net/grpc/http2/stream.ts";
import { PREFIX_BYTES, lengthPrefixOf } from "../../../net/grpc/message.ts";
import type { LongMessage } from "../../../net/grpc/server/server-call.ts";
import { CHUNK_RETRY_DELAY_MS, ServedCall } from "./served-call.ts";

/** The server's end of a call with one request and many responses, without flow control. */
export class ServedStream extends ServedCall {
  onMessage: (message: Buffer) => void = () => {};
  onCancelled: (() => void) | null = null;
  readonly #queue: { readonly rest: Iterator<Uint8Array>; readonly release: LongMessage["release"] }[] = [];
  /** The bytes of a response message that is not complete yet. */
  #partial: Buffer = Buffer.alloc(0);

  override send(content: Content): void {
    this.#add([typeof content === "function" ? content() : content]);
  }

  sendPart(content: Content): void {
    this.send(content);
  }

  override sendLong({ byteLength, pieces, release }: LongMessage): void {
    this.send(lengthPrefixOf(byteLength));
    this.#add(pieces, release);
  }

  override end(): void {
    this.#add([], () => super.end());
  }

  cancel(): void {
    if (this.isOver) return;
    this.isOver = true;
    this.onCancelled?.();
    this.handler?.cancelled();
  }

  #add(pieces: Iterable<Uint8Array>, release?: () => void): void {
    this.#queue.push({ rest: pieces[Symbol.iterator](), release });
    if (this.isDrained) this.clock.defer(() => this.#flush());
    this.isDrained = false;
  }

  #flush(): void {
    this.orFail(() => {
      while (this.#queue[0] !== undefined && !this.isOver) {
        const chunk = this.#queue[0].rest.next();
        if (chunk.done === true) this.#queue.shift()?.release?.();
        else if (chunk.value.length === 0) return;
        else this.#write(chunk.value);
      }
    });
    if (this.isOver) for (const { release } of this.#queue.splice(0)) release?.();
    this.isDrained = this.#queue.length === 0;
    if (this.isDrained) this.handler?.drained();
    else this.clock.setTimer(CHUNK_RETRY_DELAY_MS, () => this.#flush());
  }

  #write(bytes: Uint8Array): void {
    this.#partial = Buffer.concat([this.#partial, bytes]);
    while (this.#partial.length >= PREFIX_BYTES) {
      const end = PREFIX_BYTES + this.#partial.readUInt32BE(1);
      if (end > this.#partial.length) return;
      this.onMessage(this.#partial.subarray(PREFIX_BYTES, end));
      this.#partial = this.#partial.subarray(end);
    }
  }
}
