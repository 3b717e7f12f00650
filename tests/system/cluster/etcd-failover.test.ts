/** Clients of etcd's API do not notice when a leader is killed, is cut off from the other servers, or stalls. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import {
  bytes,
  EtcdApi,
  failure,
  prefix,
  type Response,
  type Stream,
  type WatchStream,
} from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";

let cluster: Deployment;
let client: EtcdApi;

beforeAll(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  client = new EtcdApi(cluster.frontendAddress);
  await begin();
  await loseLeaders();
});

afterAll(async () => {
  client.close();
  await cluster.close();
});

/** Repeats each step until three leaders were lost. */
async function loseLeaders(): Promise<void> {
  const counts = STEPS.map(() => 0);
  const over = new AbortController();
  const callers = STEPS.map(async (step, at) => {
    while (!over.signal.aborted) {
      await step();
      counts[at] = (counts[at] ?? 0) + 1;
    }
  });
  const allGoOn = async (): Promise<void> => {
    const before = [...counts];
    const goOn = waitFor("every client goes on", () =>
      counts.every((count, at) => count > (before[at] ?? 0) + 5),
    );
    await Promise.race([goOn, Promise.all(callers)]);
  };
  await allGoOn();
  const killed = (await cluster.leader(3)).id;
  await cluster.kill([killed]);
  await allGoOn();
  expect((await cluster.startServer(killed)).error).toBe("");
  await cluster.hasCaughtUp(killed, 3);
  const cutOff = (await cluster.leader(3)).id;
  const others = [0, 1, 2].filter((id) => id !== cutOff);
  for (const id of others) cluster.pause(id);
  await waitFor("the leader steps down", async () => (await cluster.status(cutOff)).role !== "leader");
  for (const id of others) cluster.resume(id);
  await allGoOn();
  const stalled = (await cluster.leader(3)).id;
  cluster.pause(stalled);
  await allGoOn();
  cluster.resume(stalled);
  await allGoOn();
  over.abort();
  await Promise.all(callers);
}

const STEPS = [addOne, addOne, addOne, putNext, renew, change];

async function begin(): Promise<void> {
  await client.put("sum", "0");
  lease = (await client.call("Lease/LeaseGrant", { TTL: 10 })).ID;
  await client.put("leased", "", { lease });
  renewals = client.stream("Lease/LeaseKeepAlive");
  watch = client.watch();
  await watch.create("changes/", prefix("changes/"));
  await takePlaces();
}

/** Transactions that have added 1 to the sum. */
let added = 0;

async function addOne(): Promise<void> {
  const key = bytes("sum");
  const { kvs } = await client.call("KV/Range", { key });
  const { value, mod_revision } = kvs[0] ?? { value: bytes(""), mod_revision: "0" };
  const compare = { key, target: "MOD", result: "EQUAL", mod_revision };
  const put = { request_put: { key, value: bytes(`${Number(value.toString()) + 1}`) } };
  const { succeeded } = await client.call("KV/Txn", { compare: [compare], success: [put] });
  if (succeeded) added += 1;
}

test("C1: each transaction takes effect once, and its client learns whether it did", async () => {
  const { kvs } = await client.call("KV/Range", { key: bytes("sum") });
  expect([kvs[0]?.value.toString(), kvs[0]?.version]).toEqual([`${added}`, `${added + 1}`]);
});

let puts = 0;
/** The values that the puts have replaced. */
const replaced: string[] = [];

async function putNext(): Promise<void> {
  const request = { key: bytes("put"), value: bytes(`${(puts += 1)}`), prev_kv: true };
  const { prev_kv: former } = await client.call("KV/Put", request);
  replaced.push(former?.value.toString() ?? "0");
}

test("C1: each put answers with the value before it", () => {
  expect(replaced).toEqual(Array.from({ length: puts }, (_, n) => `${n}`));
});

let lease: string;
let renewals: Stream<Response>;
const ttls = new Set<string>();

async function renew(): Promise<void> {
  renewals.send({ ID: lease });
  ttls.add((await renewals.next()).TTL);
  await Bun.sleep(10);
}

test("W5: a lease is renewed on one stream", async () => {
  expect([...ttls]).toEqual(["10"]);
  expect((await client.call("KV/Range", { key: bytes("leased") })).kvs).toHaveLength(1);
});

let watch: WatchStream;
const changes: string[] = [];

async function change(): Promise<void> {
  const key = `changes/${changes.length}`;
  changes.push(`put ${key}= @${await client.put(key)}`);
}

test("W1: a watch reports each change once, and in order", async () => {
  expect(await watch.events(changes.length)).toEqual(changes);
  await client.delete("changes/0");
  expect(await watch.next()).toMatch(/^0: delete changes\/0 @/);
});

/** The keys of clients that wait for a lock, in order. The first one has it. */
let queue: readonly string[];
const waiting: Promise<string>[] = [];

async function takePlaces(): Promise<void> {
  const own = (await client.call("Lease/LeaseGrant", { TTL: 600 })).ID;
  for (const id of ["0", own, "0"]) {
    waiting.push(
      client.call("Lock/Lock", { name: bytes("lock"), lease: id }).then(({ key }) => key.toString()),
    );
    await waitFor("the client has its place", async () => (await places()).length === waiting.length);
  }
  queue = await places();
}

async function places(): Promise<readonly string[]> {
  const { kvs } = await client.call("KV/Range", { ...prefix("lock/"), sort_target: "CREATE" });
  return kvs.map(({ key }) => key.toString());
}

test("clients that wait for a lock keep their places, with and without a lease", async () => {
  for (const [at, key] of queue.entries()) {
    expect(await places()).toEqual(queue.slice(at));
    expect(await waiting[at]).toBe(key);
    await client.call("Lock/Unlock", { key: bytes(key) });
  }
  expect(await places()).toEqual([]);
});

test("C2: a write that is sent again gets its first answer, or an error at once if that was long", async () => {
  const { id } = await cluster.leader(3);
  const leader = new EtcdApi(cluster.address(id));
  const put = (call: number, value: string): Promise<Response> => {
    const request = { key: bytes("again"), value: bytes(value), prev_kv: true };
    return leader.call("KV/Put", request, { metadata: { "raftkv-call": `77/${call}/1` } });
  };
  const long = "x".repeat(2000);
  const answers = [await put(1, "a"), await put(2, long), await put(2, long), await put(3, "b")];
  expect(answers.map((answer) => answer.prev_kv?.value.toString())).toEqual([undefined, "a", "a", long]);
  expect(await failure(put(3, "b"))).toBe(
    "14 etcdserver: request timed out, possibly due to previous leader failure",
  );
  const { kvs } = await client.call("KV/Range", { key: bytes("again") });
  expect(kvs[0]?.version).toBe("3");
  leader.close();
});

test("the frontend streams a range in chunks", async () => {
  await Promise.all(Array.from({ length: 45 }, (_, n) => client.put(`chunks/${n}`, `${(7 * n) % 45}`)));
  const sorted = [{ sort_target: "VALUE" }, { sort_target: "MOD", limit: 30 }];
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
    const { kvs, count, more: hasMore } = await client.call("KV/Range", request);
    expect(chunks.flatMap((chunk) => chunk.kvs)).toEqual([...kvs]);
    expect(chunks.at(-1)).toMatchObject({ count, more: hasMore });
    expect(chunks.findIndex(({ header }) => header !== null)).toBe(chunks.length - 1);
    expect(chunks.length > 1).toBe(!("count_only" in more));
  }
});
