/**
 * The stamps of 64 revisions in a row: when each was committed, and by whom. Every member encodes the same bytes:
 *
 *   first revision | number of authors | each author, after its length | for each revision: author, time
 *
 * All numbers are protobuf's integers. A revision names its author by number, from 1 on; 0: it has no stamp. Its time is the difference
 * from the time before, and the first one counts from the epoch. From cluster version 4 on, a difference can be negative.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { invalid } from "../../../base/received.ts";
import type { Revision } from "../key-version.ts";

export const REVISIONS_PER_BLOCK = 64;

/** The commit time and author of a revision. history/author.ts defines the author's format. */
export interface StoredStamp {
  readonly timeMs: number;
  readonly author: ByteString;
}

const writer = new MessageWriter();

/** Returns the first revision of the block that has `revision`. */
export function blockStartOf(revision: Revision): Revision {
  return revision - (revision % REVISIONS_PER_BLOCK);
}

export class StampBlock {
  readonly start: Revision;
  readonly #authors: ByteString[] = [];
  /** The author number and the time of each revision in the block. */
  readonly #authorNumbers: number[] = [];
  readonly #times: number[] = [];

  constructor(start: Revision) {
    this.start = start;
  }

  /** Decodes a block. Throws RaftKvError "invalidArgument" if it is malformed. */
  static decode(bytes: Buffer): StampBlock {
    const cursor = new MessageCursor(bytes);
    const block = new StampBlock(cursor.wideInteger());
    for (let left = cursor.integer(); left > 0; left--) block.#authors.push(cursor.byteString());
    for (let timeMs = 0; cursor.at < cursor.end;) {
      block.#authorNumbers.push(cursor.integer());
      block.#times.push((timeMs += cursor.wideInteger()));
    }
    const hasAuthors = block.#authorNumbers.every((number) => number >= 0 && number <= block.#authors.length);
    if (
      !hasAuthors ||
      block.#authorNumbers.length > REVISIONS_PER_BLOCK ||
      block.start % REVISIONS_PER_BLOCK !== 0
    )
      throw invalid("a block of stamps is malformed");
    return block;
  }

  get lastTimeMs(): number {
    return this.#times.at(-1) ?? 0;
  }

  /** Adds a stamp. Revisions must be added in ascending order. */
  add(revision: Revision, timeMs: number, author: ByteString): void {
    while (this.start + this.#authorNumbers.length < revision) {
      this.#authorNumbers.push(0);
      this.#times.push(timeMs);
    }
    const known = this.#authors.lastIndexOf(author);
    this.#authorNumbers.push(known === -1 ? this.#authors.push(author) : known + 1);
    this.#times.push(timeMs);
  }

  at(revision: Revision): StoredStamp | null {
    const author = this.#authors[(this.#authorNumbers[revision - this.start] ?? 0) - 1];
    return author === undefined ? null : { timeMs: this.#times[revision - this.start] as number, author };
  }

  /** Returns a [revision, stamp] pair for each revision that has a stamp. */
  entries(): readonly (readonly [Revision, StoredStamp])[] {
    return this.#authorNumbers.flatMap((_, at) => {
      const stamp = this.at(this.start + at);
      return stamp === null ? [] : [[this.start + at, stamp] as const];
    });
  }

  encode(): Buffer {
    writer.clear();
    for (let at = this.#authorNumbers.length - 1; at >= 0; at--) {
      writer.integer((this.#times[at] as number) - (at === 0 ? 0 : (this.#times[at - 1] as number)));
      writer.integer(this.#authorNumbers[at] as number);
    }
    for (const author of this.#authors.toReversed()) {
      writer.byteString(author);
      writer.integer(author.length);
    }
    writer.integer(this.#authors.length);
    writer.integer(this.start);
    return writer.toBuffer(0);
  }
}
