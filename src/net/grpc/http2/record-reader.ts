/**
 * The minimum buffer size for an incomplete frame or message, so that bytes arriving one by one do not each cause a
 * reallocation.
 */
const MIN_PARTIAL_RECORD_BUFFER_BYTES = 256;

/**
 * Splits a byte stream into records: HTTP/2 frames or gRPC messages. Each record begins with a fixed-size header that
 * gives its length.
 *
 * A peer could announce a huge length and send nothing. So the full length is allocated at once only if memory was
 * reserved for it. Without a reservation, the buffer grows to at most twice the bytes received.
 */
export abstract class LengthPrefixedRecordReader {
  readonly #headerSizeBytes: number;
  /** The buffer that holds the incomplete record, or null between records. */
  #partialRecord: Buffer | null = null;
  #partialRecordBytes = 0;
  /** The size of the partial record, or of its header while that is incomplete. */
  #expectedHeaderOrRecordBytes = 0;

  constructor(headerBytes: number) {
    this.#headerSizeBytes = headerBytes;
  }

  /** The bytes received so far of an incomplete frame or message. */
  get partialRecordBytes(): number {
    return this.#partialRecordBytes;
  }

  /** How many bytes the partial record still needs; 0 between records. */
  get recordBytesYetToArrive(): number {
    return this.#partialRecord === null ? 0 : this.#expectedHeaderOrRecordBytes - this.#partialRecordBytes;
  }

  /** Reads `bytes[start..end)`, and calls `onRecord` for each complete record. Errors of `lengthOfRecordAt` and `onRecord` propagate. */
  read(bytes: Buffer, start: number, end: number): void {
    let at = this.#partialRecord === null ? start : this.#completePartialRecord(bytes, start, end);
    while (end - at >= this.#headerSizeBytes) {
      const recordEnd = at + this.lengthOfRecordAt(bytes, at);
      if (recordEnd > end) break;
      this.onRecord(bytes, at, recordEnd);
      at = recordEnd;
    }
    if (at === end) return;
    this.#expectedHeaderOrRecordBytes =
      end - at < this.#headerSizeBytes ? this.#headerSizeBytes : this.lengthOfRecordAt(bytes, at);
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

  /** Returns a buffer of at least `byteLength` bytes that begins with the first `usedBytes` of `former`. */
  protected grow(former: Buffer | null, usedBytes: number, byteLength: number): Buffer {
    const larger = this.allocate(byteLength);
    former?.copy(larger, 0, 0, usedBytes);
    return larger;
  }

  /** Returns the size of the record whose header is at `at`, header included. Throws to refuse the record. */
  protected abstract lengthOfRecordAt(bytes: Buffer, at: number): number;

  /** Handles the record `bytes[at..end)`. */
  protected abstract onRecord(bytes: Buffer, at: number, end: number): void;

  /**
   * Adds bytes to `#partialRecord`, and delivers the record if it is now complete. Returns the offset of the first
   * unused byte.
   */
  #completePartialRecord(bytes: Buffer, start: number, end: number): number {
    let at = start;
    while (this.#partialRecord !== null && at < end) {
      at += this.#append(bytes, at, end);
      if (this.#partialRecordBytes < this.#expectedHeaderOrRecordBytes) break;
      if (this.#expectedHeaderOrRecordBytes === this.#headerSizeBytes) {
        this.#expectedHeaderOrRecordBytes = this.lengthOfRecordAt(this.#partialRecord, 0);
        if (this.#partialRecordBytes < this.#expectedHeaderOrRecordBytes) continue;
      }
      const complete = this.#partialRecord;
      this.#partialRecord = null;
      this.#partialRecordBytes = 0;
      this.onRecord(complete, 0, this.#expectedHeaderOrRecordBytes);
    }
    return at;
  }

  /**
   * Copies from `bytes[at..end)` to `#partialRecord`, and stops when the record has `#expectedHeaderOrRecordBytes`. Returns the
   * number of bytes copied.
   */
  #append(bytes: Buffer, at: number, end: number): number {
    const byteLength = Math.min(end - at, this.#expectedHeaderOrRecordBytes - this.#partialRecordBytes);
    const partialBytes = this.#partialRecordBytes + byteLength;
    if (this.#partialRecord === null || this.#partialRecord.length < partialBytes) {
      const wantedBytes = this.hasReservedMemory
        ? this.#expectedHeaderOrRecordBytes
        : Math.min(2 * partialBytes, this.#expectedHeaderOrRecordBytes);
      const capacity = Math.max(MIN_PARTIAL_RECORD_BUFFER_BYTES, wantedBytes);
      this.#partialRecord = this.grow(this.#partialRecord, this.#partialRecordBytes, capacity);
    }
    bytes.copy(this.#partialRecord, this.#partialRecordBytes, at, at + byteLength);
    this.#partialRecordBytes = partialBytes;
    return byteLength;
  }
}
