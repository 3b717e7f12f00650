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
import { invalidArgumentError } from "../../../base/received.ts";
import type { Revision } from "../key-version.ts";

export const REVISIONS_PER_BLOCK = 64;

/** The commit time and author of a revision. history/author.ts defines the author's format. */
export interface StoredStamp {
  readonly timeMs: number;
  readonly author: ByteString;
}

const sharedProtobufWriter = new MessageWriter();

/** Returns the first revision of the block that contains `revision`. */
export function blockStartOf(revision: Revision): Revision {
  return revision - (revision % REVISIONS_PER_BLOCK);
}

export class StampBlock {
  readonly firstRevision: Revision;
  readonly #authors: ByteString[] = [];
  /** For each revision, the 1-based position of its author in `#authors`, or 0 if it has no stamp. */
  readonly #positionInAuthorsByRevision: number[] = [];
  readonly #timesMs: number[] = [];

  constructor(start: Revision) {
    this.firstRevision = start;
  }

  /** Decodes a block. Throws RaftKvError "invalidArgument" if it is malformed. */
  static decode(bytes: Buffer): StampBlock {
    const cursor = new MessageCursor(bytes);
    const block = new StampBlock(cursor.readVarint64());
    for (let left = cursor.readInteger(); left > 0; left--) block.#authors.push(cursor.readByteString());
    for (let timeMs = 0; cursor.offset < cursor.end;) {
      block.#positionInAuthorsByRevision.push(cursor.readInteger());
      block.#timesMs.push((timeMs += cursor.readVarint64()));
    }
    const hasAuthors = block.#positionInAuthorsByRevision.every(
      (number) => number >= 0 && number <= block.#authors.length,
    );
    if (
      !hasAuthors ||
      block.#positionInAuthorsByRevision.length > REVISIONS_PER_BLOCK ||
      block.firstRevision % REVISIONS_PER_BLOCK !== 0
    )
      throw invalidArgumentError("a block of stamps is malformed");
    return block;
  }

  get lastTimeMs(): number {
    return this.#timesMs.at(-1) ?? 0;
  }

  /** Adds a stamp. Revisions must be added in ascending order. */
  add(revision: Revision, timeMs: number, author: ByteString): void {
    while (this.firstRevision + this.#positionInAuthorsByRevision.length < revision) {
      this.#positionInAuthorsByRevision.push(0);
      this.#timesMs.push(timeMs);
    }
    const known = this.#authors.lastIndexOf(author);
    this.#positionInAuthorsByRevision.push(known === -1 ? this.#authors.push(author) : known + 1);
    this.#timesMs.push(timeMs);
  }

  at(revision: Revision): StoredStamp | null {
    const author = this.#authors[(this.#positionInAuthorsByRevision[revision - this.firstRevision] ?? 0) - 1];
    return author === undefined
      ? null
      : { timeMs: this.#timesMs[revision - this.firstRevision] as number, author };
  }

  /** Returns a [revision, stamp] pair for each revision that has a stamp. */
  entries(): readonly (readonly [Revision, StoredStamp])[] {
    return this.#positionInAuthorsByRevision.flatMap((_, at) => {
      const stamp = this.at(this.firstRevision + at);
      return stamp === null ? [] : [[this.firstRevision + at, stamp] as const];
    });
  }

  encode(): Buffer {
    sharedProtobufWriter.clear();
    for (let at = this.#positionInAuthorsByRevision.length - 1; at >= 0; at--) {
      sharedProtobufWriter.writeInteger(
        (this.#timesMs[at] as number) - (at === 0 ? 0 : (this.#timesMs[at - 1] as number)),
      );
      sharedProtobufWriter.writeInteger(this.#positionInAuthorsByRevision[at] as number);
    }
    for (const author of this.#authors.toReversed()) {
      sharedProtobufWriter.writeByteString(author);
      sharedProtobufWriter.writeInteger(author.length);
    }
    sharedProtobufWriter.writeInteger(this.#authors.length);
    sharedProtobufWriter.writeInteger(this.firstRevision);
    return sharedProtobufWriter.toBuffer(0);
  }
}
