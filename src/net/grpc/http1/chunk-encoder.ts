/** A part up to this size is copied into one buffer with its framing. For a larger one, separate writes are cheaper. */
const MAX_BYTES_FOR_SINGLE_WRITE = 64 * 1024;

const LINE_END = Buffer.from("\r\n");

/** Frames the parts of a body in the chunked transfer encoding of HTTP/1.1. */
export class ChunkEncoder {
  /** The length of the next chunk, if it comes in several parts. */
  #announcedBytes: number | null = null;
  /** What the chunk that has begun still lacks. */
  #missingBytes = 0;

  /** Makes the next parts, which must add up to `bytes`, one chunk. */
  begin(bytes: number): void {
    this.#announcedBytes = bytes;
  }

  /** Returns the buffers to write for a part. An empty part ends the body. */
  encode(part: Uint8Array): readonly Uint8Array[] {
    const buffers: Uint8Array[] = [part];
    if (this.#missingBytes === 0) {
      this.#missingBytes = this.#announcedBytes ?? part.length;
      this.#announcedBytes = null;
      buffers.unshift(Buffer.from(`${this.#missingBytes.toString(16)}\r\n`));
    }
    this.#missingBytes -= part.length;
    if (this.#missingBytes === 0) buffers.push(LINE_END);
    return part.length <= MAX_BYTES_FOR_SINGLE_WRITE ? [Buffer.concat(buffers)] : buffers;
  }
}
