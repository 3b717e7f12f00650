/** The services Lock and Election. With ETCD=host:port, the tests judge a real etcd. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { ClientStream } from "../../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import type { Metadata } from "../../../src/net/grpc/metadata.ts";
import { FRONTEND_WILL_RETRY_HEADER } from "../../../src/api/etcd/locks/queue.ts";
import { LinkProxy } from "../../system/chaos/link-proxy.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { bytes, failure, prefix, type EtcdApi, type Response } from "./etcd-api.ts";
import { EtcdTarget, onlyRaftKv } from "./etcd-target.ts";

let cluster: EtcdTarget;
let client: EtcdApi;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterAll(() => cluster.close());

async function grant(): Promise<string> {
  return (await client.call("Lease/LeaseGrant", { TTL: 60 })).ID;
}

function keyOf(name: string, lease: string): string {
  return `${name}/${BigInt(lease).toString(16)}`;
}

async function lock(name: string, lease: string, settings: object = {}): Promise<string> {
  return (await client.call("Lock/Lock", { name: bytes(name), lease }, settings)).key.toString();
}

async function campaign(name: string, lease: string, value: string): Promise<Response["leader"]> {
  const request = { name: bytes(name), lease, value: bytes(value) };
  return (await client.call("Election/Campaign", request)).leader;
}

/** Waits until so many clients have a place in the queue. */
async function queueHas(name: string, length: number): Promise<void> {
  await waitFor(`${length} keys under ${name}`, async () => {
    return (await client.call("KV/Range", prefix(`${name}/`))).kvs.length === length;
  });
}

test("a lock goes to one client after the other, in the order of their calls", async () => {
  const leases = [await grant(), await grant(), await grant()];
  const got: string[] = [];
  const calls = [];
  for (const [at, lease] of leases.entries()) {
    calls.push(lock("order", lease).then((key) => got.push(key)));
    await queueHas("order", at + 1);
  }
  const keys = leases.map((lease) => keyOf("order", lease));
  for (const [at, key] of keys.entries()) {
    await calls[at];
    // A client that already has the lock gets it again.
    expect(await lock("order", leases[at] ?? "")).toBe(key);
    expect(got).toEqual(keys.slice(0, at + 1));
    await client.call("Lock/Unlock", { key: bytes(key) });
  }
});

test("the key of a negative lease has a minus sign, like that of a Go client", async () => {
  await client.call("Lease/LeaseGrant", { ID: "-255", TTL: 60 });
  expect(await lock("negative", "-255")).toBe("negative/-ff");
});

test("a campaign that has waited answers with the revision at which it began", async () => {
  const first = await campaign("began", await grant(), "a");
  const second = client.call("Election/Campaign", { name: bytes("began"), lease: await grant() });
  await queueHas("began", 2);
  await client.call("Election/Resign", { leader: first });
  const { header, leader } = await second;
  expect(header.revision).toBe(leader.rev);
});

test("a client without a lease gets one of a minute", async () => {
  const key = await lock("own", "0");
  const { kvs } = await client.call("KV/Range", { key: bytes(key) });
  const lease = kvs[0]?.lease ?? "";
  expect(key).toBe(keyOf("own", lease));
  expect((await client.call("Lease/LeaseTimeToLive", { ID: lease })).grantedTTL).toBe("60");
  await client.call("Lease/LeaseRevoke", { ID: lease });
});

longTest("a client that gives up, or whose deadline passes, leaves the queue", async () => {
  const holder = await lock("queue", await grant());
  const abort = new AbortController();
  const cancelled = lock("queue", await grant(), { signal: abort.signal });
  await queueHas("queue", 2);
  const late = lock("queue", await grant(), { timeoutMs: 500 });
  late.catch(() => {});
  const last = lock("queue", await grant());
  abort.abort();
  expect(await failure(cancelled)).toContain("1 ");
  expect(await failure(late)).toMatch(/^[14] /);
  await queueHas("queue", 2);
  await client.call("Lock/Unlock", { key: bytes(holder) });
  await last;
  await queueHas("queue", 1);
});

test("a client whose lease ends does not get the lock", async () => {
  const holder = await lock("expired", await grant());
  const lease = await grant();
  const waiting = lock("expired", lease);
  waiting.catch(() => {});
  await queueHas("expired", 2);
  await client.call("Lease/LeaseRevoke", { ID: lease });
  await client.call("Lock/Unlock", { key: bytes(holder) });
  expect(await failure(waiting)).toContain("2 mutex: session is expired");
  expect(await failure(lock("expired", "404"))).toContain("2 etcdserver: requested lease not found");
  expect(await failure(client.call("Lock/Unlock"))).toContain("2 etcdserver: key is not provided");
});

onlyRaftKv.test("a client keeps its place while its frontend has no connection", async () => {
  const holder = await lock("relayed", await grant());
  const [direct, relayed] = [await grant(), await grant()];
  const link = await LinkProxy.to(cluster.deployment.basePort);
  const connection = new GrpcClient(`127.0.0.1:${link.port}`, { maxMessageBytes: 1000 });
  const wait = (lease: string, metadata: Metadata): void => {
    const stream = new ClientStream(connection, "/v3lockpb.Lock/Lock", { timeoutMs: Infinity, metadata });
    const request = encodeMessage([
      [1, "relayed"],
      [2, BigInt(lease)],
    ]);
    stream.call.send(frameMessage(request), true);
  };
  wait(direct, []);
  wait(relayed, [[FRONTEND_WILL_RETRY_HEADER, "1"]]);
  await queueHas("relayed", 3);
  await link.close();
  connection.close();
  await queueHas("relayed", 2);
  await client.call("Lock/Unlock", { key: bytes(holder) });
  expect(await lock("relayed", relayed)).toBe(keyOf("relayed", relayed));
});

test("I2: a leader without a key is refused by every server, and none of them stops", async () => {
  for (const server of [0, 1, 2].map((id) => cluster.client(id))) {
    for (const method of ["Election/Resign", "Election/Proclaim"]) {
      expect(await failure(server.call(method, { leader: {} }))).toContain(
        "2 etcdserver: key is not provided",
      );
    }
  }
});

test("I2: a candidate with a value that is too large for the log is refused, and others are not held up", async () => {
  const lease = await grant();
  for (const server of [0, 1, 2].map((id) => cluster.client(id))) {
    const request = { name: bytes("large"), lease, value: Buffer.alloc(1792 * 1024, "x") };
    const campaign = server.call("Election/Campaign", request, { timeoutMs: 10_000 });
    expect(await failure(campaign)).toContain("2 etcdserver: request is too large");
  }
  await campaign("large", lease, "a");
});

test("an election has one leader at a time, who can change its value and resign", async () => {
  const leases = [await grant(), await grant()];
  const [first = "", second = ""] = leases;
  const name = bytes("vote");
  expect(await failure(client.call("Election/Leader", { name }))).toContain("2 election: no leader");
  const leader = await campaign("vote", first, "a");
  expect(leader).toMatchObject({ name, key: bytes(keyOf("vote", first)), lease: first });
  const { kv } = await client.call("Election/Leader", { name });
  expect([kv.value, kv.create_revision]).toEqual([bytes("a"), leader.rev]);
  const next = campaign("vote", second, "b");
  await queueHas("vote", 2);
  // A campaign of the leader changes its value.
  expect(await campaign("vote", first, "c")).toEqual(leader);
  expect((await client.call("Election/Leader", { name })).kv.value).toEqual(bytes("c"));
  await client.call("Election/Proclaim", { leader, value: bytes("d") });
  expect((await client.call("Election/Leader", { name })).kv.value).toEqual(bytes("d"));
  await client.call("Election/Resign", { leader });
  expect((await next).key).toEqual(bytes(keyOf("vote", second)));
  expect(await failure(client.call("Election/Proclaim", { leader, value: bytes("e") }))).toContain(
    "2 election: not leader",
  );
  expect(await failure(client.call("Election/Proclaim", {}))).toContain('2 "leader" field must be provided');
  // Resigning twice changes nothing.
  await client.call("Election/Resign", { leader });
  expect((await client.call("Election/Leader", { name })).kv.value).toEqual(bytes("b"));
});

test("an observer learns of each leader, and of each of its values", async () => {
  const observed = client.observe("watched");
  const seen: string[] = [];
  const see = async (count: number): Promise<void> => {
    while (seen.length < count) seen.push((await observed.next()).kv.value.toString());
  };
  const leader = await campaign("watched", await grant(), "a");
  await see(1);
  const next = campaign("watched", await grant(), "x");
  await queueHas("watched", 2);
  await Promise.all(
    ["b", "c", "d"].map((value) => client.call("Election/Proclaim", { leader, value: bytes(value) })),
  );
  await see(4);
  await client.call("Election/Resign", { leader });
  await next;
  await see(5);
  expect([...seen.slice(0, 1), ...seen.slice(1, 4).toSorted(), ...seen.slice(4)]).toEqual([
    "a",
    "b",
    "c",
    "d",
    "x",
  ]);
  observed.cancel();
});

test("a long name of bytes 0xff does not stop a server", async () => {
  const name = Buffer.alloc(1_400_000, 0xff);
  expect(await failure(client.call("Election/Leader", { name }))).toContain("election: no leader");
});

/** Puts keys under a name that are not in its queue: data without and with a lease, and the key of a nested lock. */
async function putOtherKeys(name: string): Promise<void> {
  const lease = await grant();
  await client.call("KV/Put", { key: bytes(`${name}/db-password`), value: bytes("secret") });
  await client.call("KV/Put", { key: bytes(keyOf(name, lease)), value: bytes("without its lease") });
  for (const value of ["a", "b"])
    await client.call("KV/Put", { key: bytes(`${name}/1`), value: bytes(value), lease });
  await lock(`${name}/nested`, lease);
}

onlyRaftKv.test("W12: data and nested names neither lead an election nor delay a candidate", async () => {
  const name = bytes("billing");
  const observed = client.observe("billing");
  await putOtherKeys("billing");
  expect(await failure(client.call("Election/Leader", { name }))).toContain("2 election: no leader");
  const leader = await campaign("billing", await grant(), "first");
  const next = campaign("billing", await grant(), "second");
  await queueHas("billing", 6);
  expect((await client.call("Election/Leader", { name })).kv.value).toEqual(bytes("first"));
  await client.call("Election/Proclaim", { leader: { ...leader, lease: "0" }, value: bytes("still first") });
  await client.call("Election/Resign", { leader });
  await next;
  for (const value of ["first", "still first", "second"])
    expect((await observed.next()).kv.value).toEqual(bytes(value));
  observed.cancel();
});

test("W12: a leader whose key moves to another lease stays the leader", async () => {
  const lease = "7587883592093419524";
  await client.call("Lease/LeaseGrant", { ID: lease, TTL: 60 });
  const leader = await campaign("resumed", lease, "a");
  await client.call("Election/Proclaim", { leader: { ...leader, lease: await grant() }, value: bytes("b") });
  expect((await client.call("Election/Leader", { name: bytes("resumed") })).kv.value).toEqual(bytes("b"));
});

onlyRaftKv.test("W12: a client whose key has lost its lease joins the end of the queue", async () => {
  const lease = await grant();
  const key = await lock("stripped", lease);
  await client.call("KV/Put", { key: bytes(key) });
  const holder = await lock("stripped", await grant());
  const again = lock("stripped", lease);
  await waitFor("the key is the newest", async () => {
    const { kvs } = await client.call("KV/Range", {
      ...prefix("stripped/"),
      sort_target: "CREATE",
      sort_order: "ASCEND",
    });
    return kvs.map((kv) => String(kv.key)).join() === [holder, key].join();
  });
  await client.call("Lock/Unlock", { key: bytes(holder) });
  expect(await again).toBe(key);
});
