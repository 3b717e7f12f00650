/**
 * The minimum buffer size for an incomplete frame or message, so that bytes arriving one by one do not each cause a
 * reallocation.
 */
const MIN_CAPACITY_BYTES = 256;

/**
 * Splits a byte stream into records: HTTP/2 frames or gRPC messages. Each record begins with a fixed-size header that
 * gives its length. The length is not trusted for allocation unless memory was reserved: a partial record's buffer
 * grows to at most twice the bytes received.
 */
export abstract class RecordReader {
  readonly #headerBytes: number;
  /** The buffer that holds the incomplete record, or null between records. */
  #partial: Buffer | null = null;
  #partialBytes = 0;
  /** The size of the partial record, or of its header while that is incomplete. */
  #neededBytes = 0;

  constructor(headerBytes: number) {
    this.#headerBytes = headerBytes;
  }

  /** The bytes received so far of an incomplete frame or message. */
  get partialBytes(): number {
    return this.#partialBytes;
  }

  /** How many bytes the partial record still needs; 0 between records. */
  get missingBytes(): number {
    return this.#partial === null ? 0 : this.#neededBytes - this.#partialBytes;
  }

  /** Reads `bytes[start..end)`, and calls `record` for each complete record. Errors of `recordBytes` and `record` propagate. */
  read(bytes: Buffer, start: number, end: number): void {
    let at = this.#partial === null ? start : this.#completePartial(bytes, start, end);
    while (end - at >= this.#headerBytes) {
      const recordEnd = at + this.recordBytes(bytes, at);
      if (recordEnd > end) break;
      this.record(bytes, at, recordEnd);
      at = recordEnd;
    }
    if (at === end) return;
    this.#neededBytes = end - at < this.#headerBytes ? this.#headerBytes : this.recordBytes(bytes, at);
    this.#append(bytes, at, end);
  }

  /** Whether memory is reserved for the whole record, so that its buffer can be allocated at full size. */
  protected get hasReservedMemory(): boolean {
    return false;
  }

  /** Returns a buffer of at least this size for the partial record. */
  protected allocate(byteLength: number): Buffer {
    return Buffer.allocUnsafe(byteLength);
  }

  /** Returns the size of the record whose header is at `at`, header included. Throws to refuse the record. */
  protected abstract recordBytes(bytes: Buffer, at: number): number;

  /** Handles the record `bytes[at..end)`. */
  protected abstract record(bytes: Buffer, at: number, end: number): void;

  /** Continues the incomplete record, and returns the offset of the first unused byte. */
  #completePartial(bytes: Buffer, start: number, end: number): number {
    let at = start;
    while (this.#partial !== null && at < end) {
      at += this.#append(bytes, at, end);
      if (this.#partialBytes < this.#neededBytes) break;
      if (this.#neededBytes === this.#headerBytes) {
        this.#neededBytes = this.recordBytes(this.#partial, 0);
        if (this.#partialBytes < this.#neededBytes) continue;
      }
      const complete = this.#partial;
      this.#partial = null;
      this.#partialBytes = 0;
      this.record(complete, 0, this.#neededBytes);
    }
    return at;
  }

  /** Copies bytes from `bytes[at..end)` to the incomplete frame or message, up to its end. Returns the number of bytes copied. */
  #append(bytes: Buffer, at: number, end: number): number {
    const byteLength = Math.min(end - at, this.#neededBytes - this.#partialBytes);
    const partialBytes = this.#partialBytes + byteLength;
    if (this.#partial === null || this.#partial.length < partialBytes) {
      const wantedBytes = this.hasReservedMemory
        ? this.#neededBytes
        : Math.min(2 * partialBytes, this.#neededBytes);
      const larger = this.allocate(Math.max(MIN_CAPACITY_BYTES, wantedBytes));
      this.#partial?.copy(larger, 0, 0, this.#partialBytes);
      this.#partial = larger;
    }
    bytes.copy(this.#partial, this.#partialBytes, at, at + byteLength);
    this.#partialBytes = partialBytes;
    return byteLength;
  }
}
