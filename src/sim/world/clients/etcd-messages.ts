/** The requests that the simulated clients send to etcd's API, and what they read of the responses (proto/etcd/rpc.proto). */
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import { onlyKeyOf, type KeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../../engine/kv/key-version.ts";
import type { Value } from "../../linearizability/history.ts";
import type { KeyValue } from "../../model/key-history.ts";

export interface EtcdRequest {
  /** "Service/Method". */
  readonly method: string;
  readonly body: Buffer;
}

interface Put {
  readonly key: string;
  /** null: the key keeps its value and its lease. Servers refuse that while the key is missing. */
  readonly value: Value;
  readonly lease?: LeaseId;
}

export function request(method: string, ...fields: readonly Field[]): EtcdRequest {
  return { method, body: encodeMessage(fields) };
}

/** Returns a field that is a message. */
export function nested(number: number, ...fields: readonly Field[]): Field {
  return [number, encodeMessage(fields)];
}

export function put({ key, value, lease = NO_LEASE }: Put): EtcdRequest {
  const keeps = Number(value === null);
  return request("KV/Put", [1, key], [2, value ?? ""], [3, lease], [5, keeps], [6, keeps]);
}

/** Returns a transaction. The keys must differ. */
export function putAll(puts: readonly Put[]): EtcdRequest {
  return request("KV/Txn", ...puts.map((each) => nested(2, [2, put(each).body])));
}

/** Returns a transaction that sets the key to `value` if it has the value `expected`, and otherwise reads it. */
export function swap(key: string, expected: Value, value: string): EtcdRequest {
  const [CREATE_REVISION, VALUE] = [1, 3];
  const comparison =
    expected === null
      ? nested(1, [2, CREATE_REVISION], [3, key])
      : nested(1, [2, VALUE], [3, key], [7, expected]);
  return request(
    "KV/Txn",
    comparison,
    nested(2, [2, put({ key, value }).body]),
    nested(3, [1, get(key).body]),
  );
}

export function get(key: string): EtcdRequest {
  return request("KV/Range", [1, key]);
}

export function remove(key: string): EtcdRequest {
  return request("KV/DeleteRange", [1, key]);
}

/** Returns the fields `key` and `range_end`. */
export function rangeFields(range: KeyRange, keyField = 1, endField = 2): readonly Field[] {
  return [
    [keyField, range.start],
    [endField, onlyKeyOf(range) === null ? (range.end ?? "\0") : ""],
  ];
}

export function compact(revision: Revision): EtcdRequest {
  return request("KV/Compact", [1, revision]);
}

export function grant(lease: LeaseId, ttlSeconds: number): EtcdRequest {
  return request("Lease/LeaseGrant", [1, ttlSeconds], [2, lease]);
}

export function keepAlive(lease: LeaseId): EtcdRequest {
  return request("Lease/LeaseKeepAlive", [1, lease]);
}

export function revoke(lease: LeaseId): EtcdRequest {
  return request("Lease/LeaseRevoke", [1, lease]);
}

/** A response, or a message in one. A field that is left out reads as 0 or "". */
export class Fields {
  readonly #cursor: MessageCursor;

  constructor(message: Buffer | MessageCursor) {
    this.#cursor = message instanceof MessageCursor ? message : new MessageCursor(message);
  }

  integer(field: number): number {
    const cursor = this.#start();
    return cursor.find(integerTag(field)) ? cursor.integer() : 0;
  }

  bigInteger(field: number): bigint {
    const cursor = this.#start();
    return cursor.find(integerTag(field)) ? cursor.bigInteger() : 0n;
  }

  bytes(field: number): string {
    const cursor = this.#start();
    return cursor.find(bytesTag(field)) ? cursor.byteString() : "";
  }

  /** Reads a repeated field. */
  allBytes(field: number): readonly string[] {
    const found: string[] = [];
    for (const cursor = this.#start(); cursor.find(bytesTag(field));) found.push(cursor.byteString());
    return found;
  }

  messages(field: number): readonly Fields[] {
    const found: Fields[] = [];
    for (const cursor = this.#start(); cursor.find(bytesTag(field));)
      found.push(new Fields(cursor.message()));
    return found;
  }

  #start(): MessageCursor {
    const { bytes, at, end } = this.#cursor;
    return new MessageCursor(bytes, at, end);
  }
}

export function headerOf(response: Fields): { readonly memberId: number; readonly revision: Revision } {
  const [header] = response.messages(1);
  return { memberId: header?.integer(2) ?? 0, revision: header?.integer(3) ?? 0 };
}

/** Reads a RangeResponse. */
export function valueOf(response: Fields | undefined): Value {
  return response?.messages(2)[0]?.bytes(5) ?? null;
}

export function keyValueOf(pair: Fields): KeyValue {
  return {
    key: pair.bytes(1),
    createRevision: pair.integer(2),
    modRevision: pair.integer(3),
    version: pair.integer(4),
    value: pair.bytes(5),
    lease: pair.bigInteger(6),
  };
}

/** `value` is what the key had instead of the expected one. */
export function swapOf(response: Fields): { readonly swapped: boolean; readonly value: Value } {
  return { swapped: response.integer(2) !== 0, value: valueOf(response.messages(3)[0]?.messages(1)[0]) };
}

/** Reads a LeaseKeepAliveResponse. 0: the lease has ended. */
export function secondsOf(response: Fields): number {
  return response.integer(3);
}
