import { createHash } from "node:crypto";
import { bytesTag, integerTag, MessageCursor } from "../../base/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../base/message-writer.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { ServerId } from "../../engine/raft/entry.ts";

/** The etcd whose API this is. Some clients turn each part into a number. */
export const ETCD_VERSION = "3.7.0";

/** Clients take 0 for "no member". */
export function memberIdOf(id: ServerId): number {
  return id + 1;
}

export function serverIdOf(memberId: number): ServerId {
  return memberId - 1;
}

/** Returns the revision in the header of a response. */
export function revisionOf(response: Buffer): Revision {
  const cursor = new MessageCursor(response);
  if (cursor.nextTag() !== bytesTag(1)) return 0;
  const header = cursor.message();
  return header.find(integerTag(3)) ? header.integer() : 0;
}

const writer = new MessageWriter();

/** Writes the header that every response begins with. */
export class ResponseHeaders {
  /** The fields `cluster_id` and `member_id`. */
  readonly #identity: Buffer;
  readonly #term: () => number;

  constructor(clusterId: string, id: ServerId, term: () => number) {
    const digest = createHash("sha256").update(clusterId).digest();
    this.#identity = encodeMessage([
      [1, digest.readBigUInt64BE() | 1n],
      [2, memberIdOf(id)],
    ]);
    this.#term = term;
  }

  /** Returns the field `header` of a response. */
  field(revision: Revision): Buffer {
    return this.response(revision, () => {});
  }

  /** Returns a response. `writeFields` writes the fields after the header, the last one first. */
  response(revision: Revision, writeFields: (out: MessageWriter) => void): Buffer {
    writer.clear();
    writeFields(writer);
    const before = writer.byteLength;
    writer.field(4, this.#term());
    writer.field(3, revision);
    writer.bytes(this.#identity);
    writer.beginField(1, before);
    return writer.toBuffer(0);
  }
}
