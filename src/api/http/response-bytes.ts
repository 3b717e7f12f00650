import { GrpcError, STATUS } from "../../net/grpc/status.ts";

/** The bytes of a call's responses that have arrived and are not converted yet. */
export class ResponseBytes {
  readonly #adjustBufferedBytes: (bytes: number) => void;
  readonly #waitForMore: () => Promise<boolean>;
  readonly #buffers: Buffer[] = [];
  #bufferedBytes = 0;

  /**
   * `adjustBufferedBytes` accounts for the bytes that are pushed and taken. `waitForMore` resolves to true when more bytes
   * may have been pushed, and to false if none will follow.
   */
  constructor(adjustBufferedBytes: (bytes: number) => void, waitForMore: () => Promise<boolean>) {
    this.#adjustBufferedBytes = adjustBufferedBytes;
    this.#waitForMore = waitForMore;
  }

  /** How many bytes can be taken without a copy. */
  get contiguousBytes(): number {
    return this.#buffers[0]?.length ?? 0;
  }

  push(bytes: Buffer): void {
    this.#buffers.push(bytes);
    this.#bufferedBytes += bytes.length;
    this.#adjustBufferedBytes(bytes.length);
  }

  /** Returns a second reader of the bytes that have arrived. It shares their memory, and takes nothing from this one. */
  fork(): ResponseBytes {
    const fork = new ResponseBytes(
      () => {},
      async () => false,
    );
    for (const bytes of this.#buffers) fork.push(bytes);
    return fork;
  }

  /** Resolves to true when `byteLength` bytes are buffered, or to false if they never will be. Rejects like `waitForMore`. */
  async waitFor(byteLength: number): Promise<boolean> {
    while (this.#bufferedBytes < byteLength) if (!(await this.#waitForMore())) return false;
    return true;
  }

  async peek(byteLength: number): Promise<Buffer> {
    if (!(await this.waitFor(byteLength)))
      throw new GrpcError(STATUS.internal, "the answer ended within a message");
    const [first] = this.#buffers;
    if (first !== undefined && first.length >= byteLength) return first.subarray(0, byteLength);
    // Copy only the requested bytes, not everything that is buffered.
    const joined = Buffer.concat(this.#buffers, byteLength);
    this.#discard(byteLength);
    this.#buffers.unshift(joined);
    return joined;
  }

  async take(byteLength: number): Promise<Buffer> {
    const bytes = await this.peek(byteLength);
    this.#discard(byteLength);
    this.#bufferedBytes -= byteLength;
    this.#adjustBufferedBytes(-byteLength);
    return bytes;
  }

  #discard(byteLength: number): void {
    for (let left = byteLength; left > 0;) {
      const first = this.#buffers.shift() as Buffer;
      if (first.length > left) this.#buffers.unshift(first.subarray(left));
      left -= first.length;
    }
  }
}
