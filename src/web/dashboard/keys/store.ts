/** Reads, writes and watches keys with the API of etcd. */
import type { ByteString } from "../../../base/byte-string.ts";
import { hasErrorName } from "../../../client/core/classify.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { call, errorForUser, post, readAnswerLines, sendWriteRequest } from "../api.ts";

/** A key at one revision. */
export interface KeyAtRevision {
  readonly key: ByteString;
  readonly value: ByteString;
  readonly modRevision: number;
  /** The number of puts since the key was created: 1 for a new key, and 0 for a deleted one. */
  readonly version: number;
  /** The lease id in decimal; "0" if the key has no lease. */
  readonly lease: string;
}

type KeyValueJson = Partial<Record<"key" | "value" | "mod_revision" | "version" | "lease", string>>;

interface RangeResponseJson {
  readonly header: { readonly revision: string };
  readonly kvs?: readonly KeyValueJson[];
}

interface TxnResponseJson {
  readonly header: { readonly revision: string };
  readonly succeeded?: boolean;
}

interface WatchResponseJson {
  readonly result?: {
    readonly events?: readonly { readonly kv: KeyValueJson }[];
    readonly canceled?: boolean;
    readonly cancel_reason?: string;
  };
  readonly error?: { readonly message: string };
}

/** Reads the store's revision. It asks for one key of `range`, which the user must be allowed to read. */
export async function readRevision(range: KeyRange): Promise<number> {
  const { header } = await readRange({ ...keyRangeToJson(range), limit: 1, keys_only: true });
  return Number(header.revision);
}

export interface KeyState {
  /** The key's current version; null if it does not exist. */
  readonly current: KeyAtRevision | null;
  /** The store's revision at the time of the read. */
  readonly revisionWhenRead: number;
}

export async function fetchKey(key: ByteString): Promise<KeyState> {
  const { header, kvs = [] } = await readRange({ key: btoa(key) });
  return { current: kvs.map(keyAtRevisionFromJson)[0] ?? null, revisionWhenRead: Number(header.revision) };
}

export function isSameVersion(left: KeyAtRevision | null, right: KeyAtRevision | null): boolean {
  return left?.modRevision === right?.modRevision;
}

/** Returns the end of a sentence that blames another client for a change. A leased key also changes without one. */
export function leaseAsOtherCause(seen: KeyAtRevision | null): string {
  return seen === null || seen.lease === "0" ? "" : ", or its lease has ended";
}

/** The error of a write that was refused because the key is not at the expected version. */
export class KeyChangedError extends Error {}

/**
 * Puts a key, or deletes it if `value` is null. Rejects if the key has changed since the version `seen`, which is null
 * for a key that did not exist. By default the key keeps its lease. Returns the key's new state.
 */
export async function putOrDeleteKeyIfUnchanged(
  name: ByteString,
  value: ByteString | null,
  seen: KeyAtRevision | null,
  lease: string = seen?.lease ?? "0",
): Promise<KeyState> {
  const key = btoa(name);
  const operation =
    value === null ? { request_delete_range: { key } } : { request_put: { key, value: btoa(value), lease } };
  const { header, succeeded = false } = await sendWriteRequest<TxnResponseJson>("kv/txn", {
    compare: [{ key, target: "MOD", mod_revision: seen?.modRevision ?? 0 }],
    success: [operation],
  });
  if (!succeeded) {
    throw new KeyChangedError(
      `Nothing was written: ${seen === null ? "the key exists already" : `another client has changed the key${leaseAsOtherCause(seen)}`}.`,
    );
  }
  const modRevision = Number(header.revision);
  const version = (seen?.version ?? 0) + 1;
  return {
    current: value === null ? null : { key: name, value, modRevision, version, lease },
    revisionWhenRead: modRevision,
  };
}

/** Yields the changes after `revision`. Throws when the watch ends. */
export async function* watchKeys(
  range: KeyRange,
  revision: number,
  signal: AbortSignal,
): AsyncGenerator<KeyAtRevision> {
  const request = { ...keyRangeToJson(range), start_revision: revision + 1, fragment: true };
  const response = await post("watch", { create_request: request }, signal);
  for await (const { result, error } of readAnswerLines<WatchResponseJson>(response)) {
    if (result === undefined || result.canceled === true) {
      const message = error?.message ?? result?.cancel_reason ?? "The watch was cancelled.";
      throw errorForUser(new GrpcError(STATUS.unknown, message));
    }
    for (const { kv } of result.events ?? []) yield keyAtRevisionFromJson(kv);
  }
  throw new Error("The watch has ended.");
}

/** Converts a key range to the fields of an etcd request. In either field, "\0" leaves that end of the range unbounded. */
export function keyRangeToJson({ start, end }: KeyRange): Record<"key" | "range_end", string> {
  return { key: btoa(start || "\0"), range_end: btoa(end ?? "\0") };
}

function keyAtRevisionFromJson({
  key = "",
  value = "",
  mod_revision,
  version = "0",
  lease = "0",
}: KeyValueJson): KeyAtRevision {
  return {
    key: atob(key),
    value: atob(value),
    modRevision: Number(mod_revision),
    version: Number(version),
    lease,
  };
}

/** Reads a range linearizably. A standby cluster refuses linearizable reads, so it is asked again with a serializable one. */
function readRange(request: object): Promise<RangeResponseJson> {
  return call<RangeResponseJson>("kv/range", request).catch((error: unknown) => {
    if (!hasErrorName(error, "standby")) throw error;
    return call<RangeResponseJson>("kv/range", { ...request, serializable: true });
  });
}
