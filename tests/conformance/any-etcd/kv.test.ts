/** The service KV, bad requests, and what clients ask about the cluster. With ETCD=host:port, the tests judge a real etcd. */
import { Client, credentials } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { encodeWtf8 } from "../../../src/base/text.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { bytes, failure, prefix, type EtcdApi, type Response } from "./etcd-api.ts";
import { EtcdTarget, IS_ETCD, onlyRaftKv } from "./etcd-target.ts";

const MEBIBYTE = 1024 * 1024;

let cluster: EtcdTarget;
let client: EtcdApi;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterAll(() => cluster.close());

const asIs = (message: Buffer): Buffer => message;

const putOf = (key: string): object => ({ request_put: { key: bytes(key) } });

longTest("an empty key is refused, and a long one is not", async () => {
  const texts = [
    await failure(client.put("")),
    await failure(client.delete("")),
    await failure(client.call("KV/Range", { range_end: bytes("\0") })),
    await failure(client.call("KV/Txn", { compare: [{ version: 0 }] })),
  ];
  expect(new Set(texts)).toEqual(new Set(["3 etcdserver: key is not provided"]));
  const long = "k".repeat(MEBIBYTE);
  await client.put(long, "1");
  const { kvs } = await client.call("KV/Range", { key: bytes(long) });
  expect(kvs.map(({ key, value }) => [key.length, value.toString()])).toEqual([[MEBIBYTE, "1"]]);
  await client.delete(long);
});

longTest("a request of more than 1.5 MiB is refused, and nothing changes", async () => {
  await client.put("large", "x".repeat(1.4 * MEBIBYTE));
  expect(await failure(client.put("large", "x".repeat(1.6 * MEBIBYTE)))).toBe(
    "3 etcdserver: request is too large",
  );
  expect(await failure(client.put("large", "x".repeat(2 * MEBIBYTE)))).toMatch(
    /^8 grpc: received message larger than max \(20971\d\d vs. 2097152\)$/,
  );
  const { kvs } = await client.call("KV/Range", { key: bytes("large"), limit: 1 });
  expect(kvs[0]?.version).toBe("1");
  await client.delete("large");
});

longTest("concurrent puts and transactions keep their own values, whatever their sizes", async () => {
  const sizes = [513, 1000, 4096, 20_000, 40_000, 100_000];
  const writer = async (name: string, first: number): Promise<void> => {
    for (const [round] of sizes.entries()) {
      const key = bytes(`sizes/${name}/${round}`);
      const put = { key, value: Buffer.alloc(sizes[(first + round) % sizes.length] ?? 0, key) };
      if (round % 2 === 0) await client.call("KV/Put", put);
      else await client.call("KV/Txn", { success: [{ request_put: put }] });
    }
  };
  await Promise.all(sizes.map((_, at) => writer(`${at}\0`, at)));
  const { kvs } = await client.call("KV/Range", prefix("sizes/"));
  expect(kvs.map(({ value }) => value.length)).toEqual(
    sizes.flatMap((_, at) => sizes.slice(at).concat(sizes.slice(0, at))),
  );
  expect(kvs.every(({ key, value }) => value.equals(Buffer.alloc(value.length, key)))).toBe(true);
  await client.call("KV/DeleteRange", prefix("sizes/"));
});

test("10,000 operations in one transaction are refused", async () => {
  const success = Array.from({ length: 10_000 }, (_, at) => putOf(`many/${at}`));
  expect(await failure(client.call("KV/Txn", { success }))).toBe(
    "3 etcdserver: too many operations in txn request",
  );
});

test("a range over everything has every key once, also in pages", async () => {
  for (let part = 0; part < 10; part += 1) {
    const success = Array.from({ length: 128 }, (_, at) => putOf(`all/${part}/${at}`));
    await client.call("KV/Txn", { success });
  }
  const everything = { key: bytes("\0"), range_end: bytes("\0") };
  const { kvs, count } = await client.call("KV/Range", everything);
  const keys = kvs.map(({ key }) => key.toString());
  expect(keys.filter((key) => key.startsWith("all/"))).toHaveLength(1280);
  expect([keys.length, keys]).toEqual([Number(count), [...new Set(keys)].toSorted()]);
  const paged: string[] = [];
  for (let more = true, start = bytes("\0"); more;) {
    const page = await client.call("KV/Range", { ...everything, key: start, limit: 500 });
    paged.push(...page.kvs.map(({ key }) => key.toString()));
    more = page.more;
    start = bytes(`${paged.at(-1)}\0`);
  }
  expect(paged).toEqual(keys);
  await client.call("KV/DeleteRange", prefix("all/"));
});

test("a range can be read as a stream", async () => {
  for (const key of ["stream/a", "stream/b", "stream/c"]) await client.put(key);
  const request = { ...prefix("stream/"), limit: 2 };
  const { range_response: streamed } = await client.call("KV/RangeStream", request);
  expect(streamed).toEqual(await client.call("KV/Range", request));
});

test("a stream has many chunks, and only the last one has the header and the count", async () => {
  const values = Array.from({ length: 45 }, (_, n) => `${(7 * n) % 45}`.padEnd(1000, "v"));
  await Promise.all(values.map((value, n) => client.put(`chunks/${n}`, value)));
  // etcd sorts each chunk by itself, and then loses or repeats keys.
  const sorted = IS_ETCD
    ? []
    : [{ sort_target: "VALUE" }, { sort_target: "MOD", limit: 30, keys_only: true }];
  for (const more of [
    {},
    { limit: 30 },
    { limit: 45 },
    { keys_only: true },
    { count_only: true },
    ...sorted,
  ]) {
    const request = { ...prefix("chunks/"), ...more };
    const chunks = await client.rangeStream(request);
    const kvs: Response["kvs"] = chunks.flatMap((chunk) => chunk.kvs);
    expect({ ...chunks.at(-1), kvs }).toEqual(await client.call("KV/Range", request));
    expect(chunks.length > 1).toBe(!("count_only" in more));
    for (const chunk of chunks.slice(0, -1)) expect(chunk).toMatchObject({ header: null, more: false });
  }
  expect(await failure(client.rangeStream({ ...prefix("chunks/"), sort_order: 2 }))).toBe(
    "12 RangeStream does not support custom sort orders",
  );
});

test("the last chunk of a sorted stream may be larger than the client's window", async () => {
  await Promise.all(["b", "a", "c"].map((value, n) => client.put(`wide/${n}`, value.repeat(300_000))));
  const chunks = await client.rangeStream({ ...prefix("wide/"), sort_target: "VALUE" });
  const kvs: Response["kvs"] = chunks.flatMap((chunk) => chunk.kvs);
  expect(kvs.map(({ key }) => String(key))).toEqual(["wide/1", "wide/0", "wide/2"]);
});

test("broken messages, and methods that do not exist, end in errors", async () => {
  const address = cluster.addressOf(0);
  const raw = new Client(address, credentials.createInsecure());
  const send = (path: string, message: Buffer): Promise<number> =>
    new Promise((resolve) => {
      raw.makeUnaryRequest(path, asIs, asIs, message, (error) => resolve(error?.code ?? 0));
    });
  for (const method of ["KV/Range", "KV/Put", "KV/Txn", "KV/Compact", "Lease/LeaseGrant"]) {
    // A field whose length goes beyond the message.
    expect(await send(`/etcdserverpb.${method}`, Buffer.from([0x0a, 0x7f, 1]))).toBe(13);
  }
  expect(await send("/etcdserverpb.KV/Unknown", Buffer.alloc(0))).toBe(12);
  expect(await send("/etcdserverpb.Unknown/Range", Buffer.alloc(0))).toBe(12);
  raw.close();
  await client.put("broken");
});

longTest("a member can be read from right after a write through it, without the leader", async () => {
  for (let value = 0; value < 20; value += 1) {
    const revision = await client.put("own", `${value}`);
    const { header, kvs } = await client.call("KV/Range", { key: bytes("own"), serializable: true });
    expect([Number(header.revision), kvs[0]?.value.toString()]).toEqual([revision, `${value}`]);
  }
});

test("a follower answers a write in its own name, when it has applied it", async () => {
  const { header: own } = await client.call("Maintenance/Status");
  await client.call("KV/Put", { key: bytes("own") });
  const { header } = await client.call("KV/Put", { key: bytes("own") });
  const lease = await client.call("Lease/LeaseTimeToLive", { ID: 1 });
  expect([header.member_id, lease.header.member_id]).toEqual([own.member_id, own.member_id]);
  await client.call("KV/Compact", { revision: header.revision });
  const compacted = { key: bytes("own"), revision: Number(header.revision) - 1, serializable: true };
  expect(await failure(client.call("KV/Range", compacted))).toContain("has been compacted");
});

test("clients learn the members, their state, and that nothing is wrong", async () => {
  const { header, members } = await client.call("Cluster/MemberList", { linearizable: true });
  expect(header.revision).toBe("0");
  for (const { ID, name, peerURLs, clientURLs } of members) {
    expect([ID === "0", name === "", peerURLs.length, clientURLs.length]).toEqual([false, false, 1, 1]);
  }
  const { raftAppliedIndex, raftIndex, ...status } = await client.call("Maintenance/Status");
  expect(members.map(({ ID }) => ID)).toContain(String(status.leader));
  expect(Number(raftAppliedIndex)).toBeLessThanOrEqual(Number(raftIndex));
  expect(status.version).toMatch(/^3\.7\.\d+$/);
  expect(status.errors).toEqual([]);
  expect((await client.call("Maintenance/Alarm")).alarms).toEqual([]);
});

onlyRaftKv.test("I1: the original API refuses to read a value that is not text", async () => {
  const value = Buffer.from([0x61, 0xff]);
  await client.call("KV/Put", { key: bytes("binary"), value });
  const server = cluster.deployment.server(0);
  const get = (): ReturnType<typeof server.call<"Get">> =>
    server.call("Get", { arg: encodeWtf8("binary"), consistency: "LINEARIZABLE" }, 20_000);
  expect(await get()).toMatchObject({
    error: "the value is not UTF-8 text; clients of etcd can read it",
    code: "FAILED_PRECONDITION",
  });
  const { kvs } = await client.call("KV/Range", { key: bytes("binary") });
  expect(kvs[0]?.value).toEqual(value);
  await client.put("binary", "ä");
  expect(await get()).toMatchObject({ code: "OK", value: encodeWtf8("ä") });
});

onlyRaftKv.longTest(
  "without a leader, a member answers what it can, and the rest after a while",
  async () => {
    const { id } = await cluster.leader();
    const client = cluster.client((id + 1) % 3);
    await client.put("alone", "1");
    const local = { key: bytes("alone"), serializable: true };
    await waitFor("the server that will be left has the value", async () => {
      return (await client.call("KV/Range", local)).kvs.length === 1;
    });
    await cluster.deployment.kill([id, (id + 2) % 3]);
    await waitFor("the last server knows that it has no leader", async () => {
      return String((await client.call("Maintenance/Status")).leader) === "0";
    });
    const startedAt = performance.now();
    const late = Promise.all([
      failure(client.put("alone", "2")),
      failure(client.call("KV/Txn", { success: [putOf("alone")] })),
      failure(client.call("KV/Range", { key: bytes("alone") })),
    ]);
    const compare = [{ key: bytes("alone"), target: "VALUE", value: bytes("1") }];
    expect((await client.call("KV/Txn", { compare })).succeeded).toBe(true);
    const success = [{ request_range: local }];
    expect((await client.call("KV/Txn", { compare, success })).succeeded).toBe(true);
    const { kvs } = await client.call("KV/Range", local);
    expect(kvs[0]?.value.toString()).toBe("1");
    expect((await client.call("Maintenance/Status")).errors).toEqual(["etcdserver: no leader"]);
    expect(await late).toEqual([
      "4 context deadline exceeded",
      "4 context deadline exceeded",
      "14 etcdserver: request timed out",
    ]);
    expect(performance.now() - startedAt).toBeGreaterThan(6900);
  },
);
