import type { ObjectContent } from "./object-store.ts";

/** Reads a stream in pieces whose sizes the caller chooses. Disposing the reader ends the stream. */
export class ChunkReader implements AsyncDisposable {
  readonly #chunks: Iterator<Uint8Array> | AsyncIterator<Uint8Array>;
  #unread: Uint8Array = new Uint8Array();

  constructor(content: ObjectContent) {
    this.#chunks = content instanceof Uint8Array ? [content].values() : content[Symbol.asyncIterator]();
  }

  /** Returns `length` bytes, or fewer at the end of the stream. */
  async read(length: number): Promise<Buffer> {
    const parts = await this.readChunks(length);
    const only = parts.length === 1 ? parts[0] : undefined;
    return only === undefined ? Buffer.concat(parts) : Buffer.from(only.buffer, only.byteOffset, only.length);
  }

  /** Reads like `read`, but returns the chunks without concatenating them. */
  async readChunks(length: number): Promise<readonly Uint8Array[]> {
    const parts: Uint8Array[] = [];
    let missing = length;
    while (missing > 0 && !(await this.isAtEnd())) {
      const part = this.#unread.subarray(0, missing);
      this.#unread = this.#unread.subarray(part.length);
      parts.push(part);
      missing -= part.length;
    }
    return parts;
  }

  /** Returns the next bytes like `read`, but does not consume them. */
  async peek(length: number): Promise<Buffer> {
    const bytes = await this.read(length);
    this.#unread = Buffer.concat([bytes, this.#unread]);
    return bytes;
  }

  async isAtEnd(): Promise<boolean> {
    while (this.#unread.length === 0) {
      const next = await this.#chunks.next();
      if (next.done === true) return true;
      this.#unread = next.value;
    }
    return false;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#chunks.return?.();
  }
}
