/** Transactions that put and delete one key. With ETCD=host:port, the tests judge a real etcd. */
import { expect } from "bun:test";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";
import { bytes, failure, type EtcdApi } from "./etcd-api.ts";
import { EtcdTarget } from "./etcd-target.ts";

let cluster: EtcdTarget;
let client: EtcdApi;

beforeLongTests(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterLongTests(() => cluster.close());

/** It sorts after the keys of other tests, so that a range without an end deletes none of them. */
const KEY = "~~/k";
const put = { request_put: { key: bytes(KEY), value: bytes("new") } };
const remove = { request_delete_range: { key: bytes(KEY), prev_kv: true } };
const removePrefix = { request_delete_range: { key: bytes("~~/"), range_end: bytes("~~0") } };
const removeRest = { request_delete_range: { key: bytes("~~/"), range_end: bytes("\0") } };
const inner = (...success: readonly object[]): object => ({ request_txn: { success } });
const untaken = (...failure: readonly object[]): object => ({ request_txn: { failure } });

/** The operations, and the key's value afterwards: null if it is deleted. */
const SHAPES: Readonly<Record<string, readonly [readonly object[], string | null | "refused"]>> = {
  "inner put, inner deletion": [[inner(put), inner(remove)], null],
  "inner put, inner deletion of a prefix": [[inner(put), inner(removePrefix)], null],
  "inner put, two inner deletions": [[inner(put), inner(remove), inner(remove)], null],
  "deeper put, inner deletion": [[inner(inner(put)), inner(remove)], null],
  "inner put, deeper deletion": [[inner(put), inner(inner(remove))], null],
  "both one level deeper": [[inner(inner(put), inner(remove))], null],
  "untaken put, inner deletion": [[untaken(put), inner(remove)], null],
  "inner put, untaken deletion": [[inner(put), untaken(remove)], "new"],
  "put, deletion without an end": [[put, removeRest], null],
  "put, inner deletion without an end": [[put, inner(removeRest)], null],
  "inner put, deletion without an end": [[inner(put), removeRest], null],
  "put, deletion": [[put, remove], "refused"],
  "put, deletion of a prefix": [[put, removePrefix], "refused"],
  "put, inner deletion": [[put, inner(remove)], "refused"],
  "inner put, deletion": [[inner(put), remove], "refused"],
  "both in one inner transaction": [[inner(put, remove)], "refused"],
  "deletion, inner put": [[remove, inner(put)], "refused"],
  "inner deletion, put": [[inner(remove), put], "refused"],
  "inner deletion, inner put": [[inner(remove), inner(put)], "refused"],
  "untaken deletion, inner put": [[untaken(remove), inner(put)], "refused"],
  "inner put, inner put": [[inner(put), inner(put)], "refused"],
  "inner put, deletion and put": [[inner(put), inner(remove), inner(put)], "refused"],
  "inner deletion, put and deletion": [[inner(remove), inner(put), inner(remove)], "refused"],
};

async function valueOfKey(): Promise<string | null> {
  return (await client.call("KV/Range", { key: bytes(KEY) })).kvs[0]?.value.toString() ?? null;
}

longTest("a transaction may delete a key that it has put only in the shapes that etcd accepts", async () => {
  for (const [name, [success, expected]] of Object.entries(SHAPES)) {
    await client.put(KEY, "old");
    const answer = client.call("KV/Txn", { success });
    if (expected !== "refused") await answer;
    else
      expect([name, await failure(answer)]).toEqual([
        name,
        "3 etcdserver: duplicate key given in txn request",
      ]);
    expect([name, await valueOfKey()]).toEqual([name, expected === "refused" ? "old" : expected]);
  }
});

longTest("the deletion sees the put, and both are one revision", async () => {
  const before = await client.put(KEY, "old");
  const answer = await client.call("KV/Txn", { success: [inner(put), inner(remove)] });
  expect(Number(answer.header.revision)).toBe(before + 1);
  expect(answer).toMatchObject({
    responses: [
      {},
      { response_txn: { responses: [{ response_delete_range: { prev_kvs: [{ value: bytes("new") }] } }] } },
    ],
  });
});
