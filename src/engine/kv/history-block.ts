import { MessageCursor } from "../../base/message-cursor.ts";
import type { ChangeNumber } from "./key-version.ts";

const MAX_CHANGES = 1024;
const BLOCK_BYTES = 64 * 1024;

/** For each change: where its bytes end, and how many changes before and after it its key changes; 0: it does not. */
const FIELDS = 3;
const END = 0;
const BACK = 1;
const AHEAD = 2;

/** Successive changes of the history. */
export class HistoryBlock {
  /** The number of the first one. */
  readonly first: ChangeNumber;
  /** The number of the change after the last one. */
  end: ChangeNumber;
  #byteLength = 0;
  #bytes: Buffer;
  #fields = new Uint32Array(FIELDS * MAX_CHANGES);

  /** Has room for at least one change of `byteLength` bytes. */
  constructor(first: ChangeNumber, byteLength: number) {
    this.first = first;
    this.end = first;
    this.#bytes = Buffer.allocUnsafe(Math.max(byteLength, BLOCK_BYTES));
  }

  hasRoomFor(byteLength: number): boolean {
    return this.end - this.first < MAX_CHANGES && this.#byteLength + byteLength <= this.#bytes.length;
  }

  /** Adds the change `bytes[start..end)`. */
  add(bytes: Buffer, start: number, end: number, back: number): void {
    bytes.copy(this.#bytes, this.#byteLength, start, end);
    this.#byteLength += end - start;
    const field = FIELDS * (this.end - this.first);
    this.#fields[field + END] = this.#byteLength;
    this.#fields[field + BACK] = back;
    this.end += 1;
  }

  /** Frees the memory that is left. Nothing can be added any more. */
  close(): void {
    const bytes = Buffer.allocUnsafe(this.#byteLength);
    this.#bytes.copy(bytes);
    this.#bytes = bytes;
    this.#fields = this.#fields.slice(0, FIELDS * (this.end - this.first));
  }

  /** What the change takes in memory. */
  sizeOf(change: ChangeNumber): number {
    return this.#endOf(change) - this.#endOf(change - 1) + FIELDS * Uint32Array.BYTES_PER_ELEMENT;
  }

  read(change: ChangeNumber): MessageCursor {
    return new MessageCursor(this.#bytes, this.#endOf(change - 1), this.#endOf(change));
  }

  backOf(change: ChangeNumber): number {
    return this.#fieldOf(change, BACK);
  }

  aheadOf(change: ChangeNumber): number {
    return this.#fieldOf(change, AHEAD);
  }

  setAhead(change: ChangeNumber, ahead: number): void {
    this.#fields[FIELDS * (change - this.first) + AHEAD] = ahead;
  }

  /** Returns the number of the first change after `change` that begins at least `byteLength` bytes after it. */
  skip(change: ChangeNumber, byteLength: number): ChangeNumber {
    const start = this.#endOf(change - 1);
    let next = change + 1;
    while (next < this.end && this.#endOf(next - 1) - start < byteLength) next += 1;
    return next;
  }

  /** Returns the bytes of the changes from `start` on, without `end`. */
  part(start: ChangeNumber, end: ChangeNumber): Buffer {
    return this.#bytes.subarray(this.#endOf(start - 1), this.#endOf(end - 1));
  }

  #endOf(change: ChangeNumber): number {
    return change < this.first ? 0 : this.#fieldOf(change, END);
  }

  #fieldOf(change: ChangeNumber, field: number): number {
    return this.#fields[FIELDS * (change - this.first) + field] ?? 0;
  }
}
