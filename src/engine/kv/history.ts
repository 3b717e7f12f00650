/**
 * The changes that are still readable, oldest first. Each says what its key was before. What it has made of the key follows
 * from the key's next change, or else from the latest version, which is not in the history:
 *
 *   number | revision | change   | content                     | the key's next change
 *   1      | 2        | put a 1  | a was missing               | 3
 *   2      | 3        | put b 1  | b was missing               |
 *   3      | 4        | put a 2  | a was 1, from revision 2 on | 4
 *   4      | 5        | delete a | a was 2, from revision 4 on |
 *
 * So dropping the oldest changes drops exactly what no reader needs any more.
 *
 * The changes are bytes, in large blocks. As objects, 700,000 of them took a quarter of the throughput: the garbage collector
 * visits each object, and each snapshot had to encode them all.
 */
import { defined } from "../../base/assert.ts";
import { firstWhere } from "../../base/bisect.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { decodeChange, encodeChange, type ChangeRecord } from "./change-record.ts";
import { HistoryBlock } from "./history-block.ts";
import { deletionOf, type ChangeNumber, type KeyVersion, type Revision } from "./key-version.ts";
import type { SortedMap } from "./sorted-map.ts";

/** About how large a part of the encoded changes is. */
const PART_BYTES = 48 * 1024;

export class History {
  /** By key. A deleted key has one without a value until the deletion is dropped. */
  readonly #latest: Pick<SortedMap<KeyVersion>, "get">;
  readonly #blocks: HistoryBlock[] = [];
  /** The first change of each block. A search in the blocks themselves would miss the cache of the CPU at every step. */
  readonly #firsts: ChangeNumber[] = [];
  /** The numbers of the oldest change and of the next one. */
  #start: ChangeNumber = 1;
  #end: ChangeNumber = 1;
  #byteLength = 0;

  constructor(latest: Pick<SortedMap<KeyVersion>, "get">) {
    this.#latest = latest;
  }

  get length(): number {
    return this.#end - this.#start;
  }

  /** What the changes take in memory. */
  get byteLength(): number {
    return this.#byteLength;
  }

  /** Adds the change of a key from `former`, its latest version, to `value`. */
  add(
    key: ByteString,
    revision: Revision,
    former: KeyVersion | null,
    value: ByteString | null,
  ): ChangeNumber {
    const { buffer, start } = encodeChange(key, revision, former, value);
    return this.addEncoded(buffer, start, buffer.length, former);
  }

  /** Adds the encoded change `bytes[start..end)` of a key, whose latest version is `former`. */
  addEncoded(bytes: Buffer, start: number, end: number, former: KeyVersion | null): ChangeNumber {
    const change = this.#end;
    let block = this.#blocks.at(-1);
    if (block?.hasRoomFor(end - start) !== true) {
      block?.close();
      block = new HistoryBlock(change, end - start);
      this.#blocks.push(block);
      this.#firsts.push(change);
    }
    const before = former?.change ?? 0;
    const back = before < this.#start ? 0 : change - before;
    block.add(bytes, start, end, back);
    if (back > 0) this.#blockOf(before).setAhead(before, back);
    this.#byteLength += block.sizeOf(change);
    this.#end += 1;
    return change;
  }

  /** Returns whether a record fits what the change before it has made of its key. */
  canFollow(before: ChangeNumber, { former }: ChangeRecord): boolean {
    if (before < this.#start) return true;
    const last = decodeChange(this.#blockOf(before).read(before));
    // Only a key that was there can have been deleted.
    return former === null ? last.former !== null : former.modRevision === last.revision;
  }

  /** Drops the oldest change. Returns its key if it was the last change of the key; null if it was not. */
  dropOldest(): ByteString | null {
    const oldest = this.#start;
    const block = this.#blockOf(oldest);
    const isLast = block.aheadOf(oldest) === 0;
    const key = isLast ? decodeChange(block.read(oldest)).key : null;
    this.#byteLength -= block.sizeOf(oldest);
    this.#start += 1;
    if (this.#start === block.end) {
      this.#blocks.shift();
      this.#firsts.shift();
    }
    return key;
  }

  /** Returns the revision of the oldest change but `count`; null if there are not so many. */
  revisionAfter(count: number): Revision | null {
    return count < this.length ? this.#revisionOf(this.#start + count) : null;
  }

  /** Returns the present changes from a revision on, in their order. Those that are dropped before they are read are left out. */
  from(revision: Revision): Iterable<KeyVersion> {
    const [start, end] = [this.#firstFrom(revision), this.#end];
    return { [Symbol.iterator]: () => this.madeBy(numbers(start, end)) };
  }

  /** Returns the numbers of a key's changes from a revision on, the last one first. */
  *numbersOf({ change: last }: KeyVersion, since: Revision): Generator<ChangeNumber, void, undefined> {
    for (let change = last; change >= this.#start; change = this.#before(change)) {
      if (this.#revisionOf(change) < since) return;
      yield change;
    }
  }

  /** Returns the version that a key had at a readable revision, given a later one; null if it was missing. */
  versionAt(latest: KeyVersion, revision: Revision): KeyVersion | null {
    if (latest.modRevision <= revision) return latest;
    // The changes are searched without decoding the versions: a key can have a million.
    let { change } = latest;
    for (let before = this.#before(change); before > 0; before = this.#before(change)) {
      if (this.#revisionOf(before) <= revision) break;
      change = before;
    }
    return this.#replacedBy(change);
  }

  /** Returns the version before one that a change in the history has made; null if the key was missing. */
  formerOf({ change }: KeyVersion): KeyVersion | null {
    return this.#replacedBy(change);
  }

  /** Returns what the changes have made of their keys. */
  *madeBy(changes: Iterable<ChangeNumber>): Generator<KeyVersion, void, undefined> {
    for (const change of changes) if (change >= this.#start) yield this.#madeBy(change);
  }

  /**
   * Returns the present changes from a revision on, encoded in parts, which are the same on all servers. They must be read
   * before the first of them is dropped.
   */
  encodedFrom(revision: Revision): Iterable<Buffer> {
    const [start, end] = [this.#firstFrom(revision), this.#end];
    return { [Symbol.iterator]: () => this.#parts(start, end) };
  }

  *#parts(start: ChangeNumber, end: ChangeNumber): Generator<Buffer, void, undefined> {
    let pieces: Buffer[] = [];
    let missingBytes = PART_BYTES;
    for (let change = start; change < end;) {
      const block = this.#blockOf(change);
      const next = Math.min(end, block.skip(change, missingBytes));
      const piece = block.part(change, next);
      pieces.push(piece);
      missingBytes -= piece.length;
      change = next;
      if (missingBytes > 0 && change < end) continue;
      yield Buffer.concat(pieces);
      [pieces, missingBytes] = [[], PART_BYTES];
    }
  }

  /** Returns what a present change has made of its key. */
  #madeBy(change: ChangeNumber): KeyVersion {
    const block = this.#blockOf(change);
    const ahead = block.aheadOf(change);
    const version =
      ahead === 0 ? this.#latest.get(decodeChange(block.read(change)).key) : this.#replacedBy(change + ahead);
    return defined(version ?? undefined, "a change makes a version");
  }

  /** Returns what the key of a change was before; null if it was missing, or if the change was dropped. */
  #replacedBy(change: ChangeNumber): KeyVersion | null {
    if (change < this.#start) return null;
    const { key, former } = decodeChange(this.#blockOf(change).read(change));
    const before = this.#before(change);
    if (former === null) return before === 0 ? null : deletionOf(key, this.#revisionOf(before), before);
    const value = former.value ?? this.#madeBy(change).value ?? "";
    return { key, ...former, value, change: before };
  }

  /** Returns the number of the key's change before this one; 0: there is none, or it was dropped. */
  #before(change: ChangeNumber): ChangeNumber {
    const back = change < this.#start ? 0 : this.#blockOf(change).backOf(change);
    return back === 0 || change - back < this.#start ? 0 : change - back;
  }

  #revisionOf(change: ChangeNumber): Revision {
    return this.#blockOf(change).read(change).integer();
  }

  /** Returns the first change from a revision on. */
  #firstFrom(revision: Revision): ChangeNumber {
    return firstWhere(this.#start, this.#end, (change) => this.#revisionOf(change) >= revision);
  }

  /** Returns the block of a present change. */
  #blockOf(change: ChangeNumber): HistoryBlock {
    const firsts = this.#firsts;
    const next = firstWhere(0, firsts.length, (block) => (firsts[block] ?? 0) > change);
    return defined(this.#blocks[next - 1], "the change is in the history");
  }
}

function* numbers(start: ChangeNumber, end: ChangeNumber): Generator<ChangeNumber, void, undefined> {
  for (let change = start; change < end; change += 1) yield change;
}
