/**
 * A transaction that puts a key only at a given mod revision or version is an update written by hand: its value comes
 * from a read. So it keeps what that read could not show, as `update` does.
 */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import type { Compare, TxnRequest } from "../../../proto/etcd/rpc.ts";
import type { TimeBudget } from "../../client-core/budget.ts";
import type { FailoverConnection } from "../../client-core/connection.ts";
import type { RequestFields } from "../../client-core/rpcs.ts";
import { readKeysAtOneRevision } from "../update.ts";
import type { Codec } from "../values.ts";

/** Reads the keys of such puts, and returns the request with the merged values. Rejects with KvError. */
export async function keepUnseenParts<Value, Input>(
  connection: FailoverConnection,
  codec: Codec<Value, Input>,
  request: RequestFields<TxnRequest>,
  budget: TimeBudget,
): Promise<RequestFields<TxnRequest>> {
  if (codec.beginChange === undefined) return request;
  const { compare = [], success = [] } = request;
  const conditions = compare.filter(
    (each) => each.result === "EQUAL" && Number(each.mod_revision ?? each.version) > 0,
  );
  const conditionsOn = (key: Uint8Array): RequestFields<Compare>[] =>
    conditions.filter((each) => each.key !== undefined && Buffer.compare(each.key, key) === 0);
  const puts = success.flatMap(({ request_put: put }) => (put ? [put] : []));
  const keys = puts.map(({ key }) => Buffer.from(key ?? [])).filter((key) => conditionsOn(key).length > 0);
  if (keys.length === 0) return request;

  const found = await readKeysAtOneRevision(connection, keys, budget);
  // The transaction fails in that case, and the program reads again.
  if (found.some((kv) => kv === undefined || !conditionsOn(kv.key).every((each) => holds(each, kv))))
    return request;
  const stored = puts.map(({ key }) => found.find((kv) => kv?.key.equals(key ?? Buffer.of()))?.value);
  // A value that cannot be decoded was not read, so the put replaces it.
  const decoded = await Promise.allSettled(stored.map((bytes) => bytes && codec.decode(bytes)));
  const encodeChanged = codec.beginChange(
    decoded.map(({ status }, at) => (status === "fulfilled" ? stored[at] : undefined)),
    decoded.map((each) => (each.status === "fulfilled" ? each.value : undefined)),
  );
  const values = await encodeChanged(puts.map(({ value }) => JSON.parse(String(value))));
  return {
    ...request,
    success: success.map((each) =>
      each.request_put
        ? { request_put: { ...each.request_put, value: values[puts.indexOf(each.request_put)] } }
        : each,
    ),
  };
}

function holds({ mod_revision, version }: RequestFields<Compare>, kv: KeyValue): boolean {
  return (
    Number(mod_revision ?? version) === Number(mod_revision === undefined ? kv.version : kv.mod_revision)
  );
}
