/**
 * Encodes the etcd requests of simulated clients, and decodes the responses. The field numbers come from
 * proto/etcd/rpc.proto.
 */
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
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

export function parseResponseHeader(response: ProtoFields): {
  readonly memberId: number;
  readonly revision: Revision;
} {
  const header = response.messageField(1);
  return { memberId: header.integerField(2), revision: header.integerField(3) };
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
