/**
 * Encodes the etcd requests of simulated clients, and decodes the responses. The field numbers come from
 * proto/etcd/rpc.proto.
 */
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import { onlyKeyOf, type KeyRange } from "../../../engine/kv/key-range.ts";
import type { LeaseId, Revision } from "../../../engine/kv/key-version.ts";
import type { KeyValue } from "../../model/key-history.ts";
import type { KvOperation } from "../../../engine/kv/txn/transaction.ts";
import type { Rpc } from "../../../net/wire/rpc.ts";

export interface SimEtcdRequest {
  /** The method, as "Service/Method". */
  readonly method: string;
  readonly body: Buffer;
  /** The decoded operation, for requests of the KV service. */
  readonly operation?: KvOperation;
}

export function etcdRequest(method: string, ...fields: readonly Field[]): SimEtcdRequest {
  return { method, body: encodeMessage(fields) };
}

/** Returns a request for a method of raft.proto. */
export function nativeRequest<Query, Answer>(rpc: Rpc<Query, Answer>, query: Query): SimEtcdRequest {
  return { method: rpc.path.slice(1), body: rpc.requestSerialize(query) };
}

/** Encodes `fields` as a nested protobuf message in field `number`. */
export function nestedField(number: number, ...fields: readonly Field[]): Field {
  return [number, encodeMessage(fields)];
}

/** Returns the fields `key` and `range_end`. */
export function keyRangeFields(range: KeyRange, keyField = 1, endField = 2): readonly Field[] {
  return [
    [keyField, range.start],
    [endField, onlyKeyOf(range) === null ? (range.end ?? "\0") : ""],
  ];
}

export function compactionRequest(revision: Revision): SimEtcdRequest {
  return etcdRequest("KV/Compact", [1, revision]);
}

export function leaseGrantRequest(lease: LeaseId, ttlSeconds: number): SimEtcdRequest {
  return etcdRequest("Lease/LeaseGrant", [1, ttlSeconds], [2, lease]);
}

export function leaseKeepAliveRequest(lease: LeaseId): SimEtcdRequest {
  return etcdRequest("Lease/LeaseKeepAlive", [1, lease]);
}

export function leaseRevokeRequest(lease: LeaseId): SimEtcdRequest {
  return etcdRequest("Lease/LeaseRevoke", [1, lease]);
}

/** Reads the fields of a protobuf message by number. An absent field reads as 0 or "". */
export class ProtoFields {
  readonly #cursor: MessageCursor;

  constructor(message: Buffer | MessageCursor) {
    this.#cursor = message instanceof MessageCursor ? message : new MessageCursor(message);
  }

  get encoded(): Buffer {
    const { bytes, offset, end } = this.#cursor;
    return bytes.subarray(offset, end);
  }

  integerField(field: number): number {
    const cursor = this.#newCursor();
    return cursor.seekToTag(integerTag(field)) ? cursor.readInteger() : 0;
  }

  bigIntegerField(field: number): bigint {
    const cursor = this.#newCursor();
    return cursor.seekToTag(integerTag(field)) ? cursor.readBigInt() : 0n;
  }

  byteStringField(field: number): string {
    const cursor = this.#newCursor();
    return cursor.seekToTag(bytesTag(field)) ? cursor.readByteString() : "";
  }

  repeatedByteStringField(field: number): readonly string[] {
    const found: string[] = [];
    for (const cursor = this.#newCursor(); cursor.seekToTag(bytesTag(field));)
      found.push(cursor.readByteString());
    return found;
  }

  repeatedMessageField(field: number): readonly ProtoFields[] {
    const found: ProtoFields[] = [];
    for (const cursor = this.#newCursor(); cursor.seekToTag(bytesTag(field));)
      found.push(new ProtoFields(cursor.readMessage()));
    return found;
  }

  #newCursor(): MessageCursor {
    const { bytes, offset, end } = this.#cursor;
    return new MessageCursor(bytes, offset, end);
  }
}

export function parseResponseHeader(response: ProtoFields): {
  readonly memberId: number;
  readonly revision: Revision;
} {
  const [header] = response.repeatedMessageField(1);
  return { memberId: header?.integerField(2) ?? 0, revision: header?.integerField(3) ?? 0 };
}

export function parseKeyValueFields(pair: ProtoFields): KeyValue {
  return {
    key: pair.byteStringField(1),
    createRevision: pair.integerField(2),
    modRevision: pair.integerField(3),
    version: pair.integerField(4),
    value: pair.byteStringField(5),
    lease: pair.bigIntegerField(6),
  };
}

/** Returns the TTL in a lease response. In a LeaseKeepAliveResponse, 0 means that the lease has ended. */
export function parseLeaseTtl(response: ProtoFields): number {
  return response.integerField(3);
}
