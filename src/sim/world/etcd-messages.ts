/** The requests that the simulated clients send to etcd's API, and what they read of the responses (proto/etcd/rpc.proto). */
import { bytesTag, integerTag, MessageCursor } from "../../base/message-cursor.ts";
import { encodeMessage, type Field } from "../../base/message-writer.ts";
import { onlyKeyOf, type KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../engine/kv/key-version.ts";
import type { WatchedChange } from "../checks/store-changes.ts";
import type { Value } from "../linearizability/history.ts";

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

function request(method: string, ...fields: readonly Field[]): EtcdRequest {
  return { method, body: encodeMessage(fields) };
}

/** Returns a field that is a message. */
function nested(number: number, ...fields: readonly Field[]): Field {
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

/** `revision` 0: the latest. */
export function get(key: string, revision: Revision = 0): EtcdRequest {
  return request("KV/Range", [1, key], [4, revision]);
}

export function remove(key: string): EtcdRequest {
  return request("KV/DeleteRange", [1, key]);
}

export interface Page {
  readonly range: KeyRange;
  /** 0: the latest. */
  readonly revision: Revision;
  readonly limit: number;
  readonly isDescending: boolean;
  readonly isSerializable: boolean;
  readonly countOnly: boolean;
}

export function getRange({
  range,
  revision,
  limit,
  isDescending,
  isSerializable,
  countOnly,
}: Page): EtcdRequest {
  const DESCEND = 2;
  return request(
    "KV/Range",
    [1, range.start],
    [2, range.end ?? "\0"],
    [3, limit],
    [4, revision],
    [5, isDescending ? DESCEND : 0],
    [7, Number(isSerializable)],
    [9, Number(countOnly)],
  );
}

/** The response has the deleted keys. */
export function removeRange({ start, end }: KeyRange): EtcdRequest {
  return request("KV/DeleteRange", [1, start], [2, end ?? "\0"], [3, 1]);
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

/** `range` is one key or all. `startRevision` 0: from now on. */
export function watch(range: KeyRange, startRevision: Revision): EtcdRequest {
  const key = onlyKeyOf(range);
  return request(
    "Watch/Watch",
    nested(1, [1, key ?? "\0"], [2, key === null ? "\0" : ""], [3, startRevision]),
  );
}

/** Asks a watch stream how far it is. */
export const PROGRESS = Buffer.from([bytesTag(3), 0]);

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

  bytes(field: number): string {
    const cursor = this.#start();
    return cursor.find(bytesTag(field)) ? cursor.byteString() : "";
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

/** Reads a KeyValue. */
export function versionOf(version: Fields, isDeletion: boolean): WatchedChange {
  return {
    key: version.bytes(1),
    createRevision: version.integer(2),
    modRevision: version.integer(3),
    version: version.integer(4),
    value: isDeletion ? null : version.bytes(5),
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

export type WatchMessage =
  | { readonly kind: "changed"; readonly changes: readonly WatchedChange[] }
  | { readonly kind: "created" | "progress" | "cancelled"; readonly revision: Revision };

/** Reads a WatchResponse. The revision of a cancelled watch is the compacted one. */
export function watchMessageOf(response: Fields): WatchMessage {
  if (response.integer(4) !== 0) return { kind: "cancelled", revision: response.integer(5) };
  const changes = response.messages(11).flatMap((event) => {
    const isDeletion = event.integer(1) !== 0;
    return event.messages(2).map((version) => versionOf(version, isDeletion));
  });
  if (changes.length > 0) return { kind: "changed", changes };
  return { kind: response.integer(3) === 0 ? "progress" : "created", revision: headerOf(response).revision };
}
