/** The service Lease. With ETCD=host:port, the tests judge a real etcd. */
import { afterAll, beforeAll, expect, onTestFinished, test } from "bun:test";
import { longTest } from "../../long-test.ts";
import { bytes, failure, prefix, type EtcdApi, type Response } from "./etcd-api.ts";
import { EtcdTarget } from "./etcd-target.ts";

let cluster: EtcdTarget;
let client: EtcdApi;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterAll(() => cluster.close());

async function grant(ttl: number): Promise<string> {
  return (await client.call("Lease/LeaseGrant", { TTL: ttl })).ID;
}

/** Renews leases, and returns the TTL that each answer has. */
async function keepAlive(...ids: readonly string[]): Promise<readonly string[]> {
  const stream = client.stream<Response>("Lease/LeaseKeepAlive");
  const answers: string[] = [];
  for (const id of ids) stream.send({ ID: id });
  for (const id of ids) {
    const { ID, TTL } = await stream.next();
    expect(ID).toBe(id);
    answers.push(TTL);
  }
  stream.cancel();
  return answers;
}

/** Returns what is left, what was granted, and the keys. */
async function timeToLive(id: string): Promise<readonly [number, string, readonly string[]]> {
  const { ID, TTL, grantedTTL, keys } = await client.call("Lease/LeaseTimeToLive", { ID: id, keys: true });
  expect(ID).toBe(id);
  return [Number(TTL), grantedTTL, keys.map(String)];
}

test("a lease has the id that the client chooses, or a positive one", async () => {
  for (const id of ["77", "-5", "9223372036854775807", "-9223372036854775808"]) {
    expect(await client.call("Lease/LeaseGrant", { TTL: 60, ID: id })).toMatchObject({ ID: id, TTL: "60" });
  }
  const chosen = [await grant(60), await grant(60)];
  expect(new Set(chosen).size).toBe(2);
  for (const id of chosen) expect(Number(id)).toBeGreaterThan(0);
  expect(await failure(client.call("Lease/LeaseGrant", { TTL: 60, ID: 77 }))).toContain(
    "9 etcdserver: lease already exists",
  );
  const { leases } = await client.call("Lease/LeaseLeases");
  expect(leases.map(({ ID }) => ID)).toContain("-5");
});

test("a short time is raised, and one that is too long refused", async () => {
  for (const ttl of [1, 0, -7]) {
    expect((await client.call("Lease/LeaseGrant", { TTL: ttl })).TTL).toBe("2");
  }
  const longest = await client.call("Lease/LeaseGrant", { TTL: "9000000000" });
  expect(longest.TTL).toBe("9000000000");
  for (const ttl of ["9000000001", "9223372036854775807"]) {
    expect(await failure(client.call("Lease/LeaseGrant", { TTL: ttl }))).toContain(
      "11 etcdserver: too large lease TTL",
    );
  }
});

test("an unknown lease is no error when it is renewed or looked at, but when it is revoked or used", async () => {
  const id = await grant(60);
  expect(await keepAlive("404", id, "-404")).toEqual(["0", "60", "0"]);
  const other = await grant(70);
  expect(await keepAlive(id, other, "404", id, "0", other, id)).toEqual([
    "60",
    "70",
    "0",
    "60",
    "0",
    "70",
    "60",
  ]);
  expect(await timeToLive("404")).toEqual([-1, "0", []]);
  const unknown = "5 etcdserver: requested lease not found";
  expect(await failure(client.call("Lease/LeaseRevoke", { ID: 404 }))).toContain(unknown);
  expect(await failure(client.put("lease/unknown", "", { lease: 404 }))).toContain(unknown);
});

test("a lease knows its keys, and what is left of it", async () => {
  const id = await grant(100);
  for (const key of ["b", "a", "c", "d"]) await client.put(`known/${key}`, "", { lease: id });
  await client.put("known/c");
  await client.delete("known/d");
  const [left, granted, keys] = await timeToLive(id);
  expect(left).toBeLessThan(100);
  expect(left).toBeGreaterThan(0);
  expect([granted, keys.toSorted()]).toEqual(["100", ["known/a", "known/b"]]);
  expect((await client.call("Lease/LeaseTimeToLive", { ID: id })).keys).toEqual([]);
});

test("W4: a revoked lease deletes its keys in one revision", async () => {
  const id = await grant(60);
  const watch = client.watch();
  await watch.create("revoked/", { range_end: prefix("revoked/").range_end });
  await client.put("revoked/b", "", { lease: id });
  const revision = await client.put("revoked/a", "", { lease: id });
  await watch.events(2);
  const { header } = await client.call("Lease/LeaseRevoke", { ID: id });
  expect(Number(header.revision)).toBe(revision + 1);
  expect(await watch.next()).toBe(`0: delete revoked/a @${revision + 1}, delete revoked/b @${revision + 1}`);
  watch.cancel();
  expect(await keepAlive(id)).toEqual(["0"]);
  // A lease without keys leaves the revision.
  const { header: unchanged } = await client.call("Lease/LeaseRevoke", { ID: await grant(60) });
  expect(Number(unchanged.revision)).toBe(revision + 1);
});

longTest("W4, W6: a lease that nobody renews ends, and deletes its keys in one revision", async () => {
  const renewed = await grant(5);
  const ended = await grant(5);
  const kept = new Set([renewed, ended]);
  const renewing = setInterval(() => void keepAlive(...kept).catch(() => {}), 200);
  onTestFinished(() => clearInterval(renewing));
  await client.put("ended/renewed", "", { lease: renewed });
  const watch = client.watch();
  await watch.create("ended/", { range_end: prefix("ended/").range_end });
  await client.put("ended/b", "", { lease: ended });
  const revision = await client.put("ended/a", "", { lease: ended });
  await watch.events(2);
  kept.delete(ended);
  expect(await watch.next()).toBe(`0: delete ended/a @${revision + 1}, delete ended/b @${revision + 1}`);
  watch.cancel();
  expect((await client.call("KV/Range", { key: bytes("ended/renewed") })).kvs).toHaveLength(1);
  expect(await timeToLive(ended)).toEqual([-1, "0", []]);
});
