/**
 * Holds the commit times and authors of 64 consecutive revisions. The encoding is identical on every member:
 *
 *   first revision | author count | length-prefixed authors | for each revision: author number, time delta
 *
 * All numbers are protobuf varints. Author numbers start at 1, and 0 marks a revision without a stamp. The first time
 * is relative to the Unix epoch, and each later time to the previous one. Since cluster version 4, a delta can be
 * negative.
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

/** Returns the first revision of the block that contains `revision`. */
export function blockStartOf(revision: Revision): Revision {
  return revision - (revision % REVISIONS_PER_BLOCK);
}

export class StampBlock {
  readonly start: Revision;
  readonly #authors: ByteString[] = [];
  /** For each revision, the 1-based position of its author in `#authors`, or 0 if it has no stamp. */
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
