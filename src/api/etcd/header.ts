import type { ByteString } from "../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../base/protobuf/message-writer.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { RESPONSE_HEADER_FIELD, RESPONSE_HEADER_FIELDS } from "../../engine/kv/txn/etcd-fields.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { etcdClusterIdOf, etcdMemberIdOf, type InheritedEtcdIds } from "../../engine/storage/member-ids.ts";
import { encodeFields, type OutgoingEtcdMessage, type EtcdMessages } from "../../net/wire/etcd-codec.ts";

/**
 * The etcd version that the API reports. It must have no suffix, because some clients parse each dot-separated part as
 * a number.
 */
export const ETCD_VERSION = "3.7.0";

/** Returns the revision in the header of a response. */
export function revisionInResponseHeader(response: Buffer): Revision {
  const cursor = new MessageCursor(response);
  if (cursor.nextTag() !== bytesTag(RESPONSE_HEADER_FIELD)) return 0;
  const header = cursor.readMessage();
  return header.seekToTag(integerTag(RESPONSE_HEADER_FIELDS.revision)) ? header.readInteger() : 0;
}

const writer = new MessageWriter();

/** Writes the header that every response begins with. */
export class ResponseHeaderEncoder {
  /** The fields `cluster_id` and `member_id`. */
  readonly #encodedIdFields: Buffer;
  readonly #getTerm: () => number;

  constructor(clusterId: string, id: MemberId, term: () => number, longIds?: InheritedEtcdIds) {
    this.#encodedIdFields = encodeMessage([
      [RESPONSE_HEADER_FIELDS.cluster_id, etcdClusterIdOf({ clusterId, longIds })],
      [RESPONSE_HEADER_FIELDS.member_id, etcdMemberIdOf({ clusterId, longIds }, id)],
    ]);
    this.#getTerm = term;
  }

  /** Returns the field `header` of a response. */
  encodeHeaderField(revision: Revision): Buffer {
    return this.prependHeaderToFields(revision, "");
  }

  /**
   * Encodes a response with the generic, schema-driven encoder, which is too slow for hot paths. `type` is the
   * message's name in proto/etcd.
   */
  encodeResponse<Type extends keyof EtcdMessages>(
    revision: Revision,
    type: Type,
    fields: OutgoingEtcdMessage<Type>,
  ): Buffer {
    return Buffer.concat([this.encodeHeaderField(revision), encodeFields(type, fields)]);
  }

  /**
   * Encodes a response with its header. `writeFields` must write the other fields in reverse order, because
   * MessageWriter fills its buffer backwards.
   */
  encodeResponseWithWriter(revision: Revision, writeFields: (out: MessageWriter) => void): Buffer {
    writer.clear();
    writeFields(writer);
    return this.#prependHeader(revision);
  }

  /** Returns a complete response. `fields` holds all of its fields except the header, already encoded. */
  prependHeaderToFields(revision: Revision, fields: ByteString): Buffer {
    writer.clear();
    if (fields !== "") writer.writeByteString(fields);
    return this.#prependHeader(revision);
  }

  #prependHeader(revision: Revision): Buffer {
    const before = writer.byteLength;
    writer.writeField(RESPONSE_HEADER_FIELDS.raft_term, this.#getTerm());
    writer.writeField(RESPONSE_HEADER_FIELDS.revision, revision);
    writer.writeBytes(this.#encodedIdFields);
    writer.prependFieldHeader(RESPONSE_HEADER_FIELD, before);
    return writer.toBuffer(0);
  }
}
