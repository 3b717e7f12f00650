/** Uses every export of release 0.4. It must compile and run with every later release, so it never changes. */
import { connect, KvError } from "raftkv";
import type * as Kv from "raftkv";
import { startCluster, type ClusterOptions, type TestCluster } from "raftkv/testing";

const CODES: readonly Kv.KvErrorCode[] = [
  "unknownOutcome",
  "unavailable",
  "aborted",
  "closed",
  "invalidArgument",
  "invalidValue",
  "unauthenticated",
  "permissionDenied",
  "compacted",
  "clusterChanged",
  "leaseExpired",
  "lockLost",
  "conflict",
  "noSpace",
  "overloaded",
  "dataLoss",
  "unsupported",
  "failedPrecondition",
];
const CALL: Kv.CallOptions = { timeoutMs: 60_000, signal: new AbortController().signal };
const LEASE: Kv.LeaseOptions = { ...CALL, ttl: 600 };

function same<Value>(actual: Value, expected: NoInfer<Value>): void {
  if (JSON.stringify(actual) === JSON.stringify(expected)) return;
  throw new Error(`expected ${JSON.stringify(expected)}, but got ${JSON.stringify(actual)}`);
}

async function fails(call: Promise<unknown>, code: Kv.KvErrorCode): Promise<void> {
  const error = await call.catch((reason: unknown) => reason);
  same(error instanceof KvError && error.code, code);
}

async function take<Item>(count: number, items: AsyncIterable<Item>): Promise<Item[]> {
  const taken: Item[] = [];
  for await (const item of items) {
    taken.push(item);
    if (taken.length === count) break;
  }
  return taken;
}

async function useKeys(kv: Kv.Store<string, Kv.Bytes>): Promise<void> {
  const { revision } = await kv.put("a/1", "one");
  same((await kv.update("a/1", async (old) => `${old}!`, CALL)).value, "one!");
  const past: Kv.ReadOptions = { ...CALL, revision };
  const entry: Kv.Entry<string> | undefined = await kv.get("a/1", past);
  same(
    [entry?.value, entry?.createRevision, entry?.modRevision, entry?.version],
    ["one", revision, revision, 1],
  );
  const named: Kv.Named | undefined = entry;
  same([named?.key, named?.keyBytes[0]], ["a/1", 97]);

  const compare: Kv.Condition<string>[] = [
    { key: "a/1", value: "one!" },
    { key: "a/1", is: "!=", version: 1 },
    { key: "a/1", is: ">", modRevision: revision },
    { key: "a/2", is: "<", createRevision: 1 },
    { key: "a/2", is: "=", version: 0 },
  ];
  const success: Kv.Operation<string>[] = [{ get: "a/1" }, { put: "a/2", value: "two" }, { delete: "b" }];
  const transaction: Kv.Transaction<string> = { compare, success, failure: [{ delete: { prefix: "a/" } }] };
  const result: Kv.TransactionResult<string> = await kv.transaction(transaction, CALL);
  same([result.succeeded, result.revision, result.results[0]?.value], [true, revision + 2, "one!"]);

  const listing: Kv.Listing<string> = kv.list({ prefix: "a/" });
  same(
    (await take(3, listing)).map(({ key }) => key),
    ["a/1", "a/2"],
  );
  same(await listing.revision(), result.revision);
  const keys: Kv.Keys = { prefix: "a/" };
  same((await kv.delete(keys)).deleted, 2);

  const from: Kv.ChangesOptions = { fromRevision: revision };
  const changes: Kv.Change<string>[] = await take(5, kv.watch({ ...keys, ...from }));
  same(
    changes.map((change) => (change.type === "put" ? change.value : change.key)),
    ["one", "one!", "two", "a/1", "a/2"],
  );
  const history: Kv.PastChange<string>[] = await take(3, kv.history({ key: "a/2", ...from }));
  same(
    history.map((change) => change.revision - revision),
    [2, 3],
  );
  for (const { time, user, address } of history)
    same([time instanceof Date, user, address], [true, undefined, "127.0.0.1"]);
}

async function useValues(kv: Kv.Client): Promise<void> {
  await kv.bytes.put(new Uint8Array([255]), new Uint8Array([0, 254]));
  same((await kv.bytes.get(new Uint8Array([255])))?.value[1], 254);
  await kv.json<{ port: number }>().put("object", { port: 80 });
  same((await kv.json<{ port: number }>().get("object"))?.value.port, 80);
  const numbers: Kv.Schema<number, number> = {
    "~standard": {
      validate: (value) => (typeof value === "number" ? { value } : { issues: [{ message: "no number" }] }),
    },
  };
  same((await kv.json(numbers).update("number", (old = 1) => old + 1)).value, 2);
  await fails(kv.json(numbers).get("object"), "invalidValue");
}

async function useLeases(kv: Kv.Client): Promise<void> {
  await using lease: Kv.Lease = await kv.lease(LEASE);
  const ways: Kv.PutOptions[] = [{ ttl: 600 }, { lease: lease.id }, { lease }];
  for (const options of ways) {
    await kv.put("leased", "", options);
    const id: bigint | undefined = (await kv.get("leased"))?.lease;
    same([typeof id, id === lease.id], ["bigint", "lease" in options]);
  }
  same(lease.signal.aborted, false);
  await lease.revoke(CALL);
  same(await kv.get("leased"), undefined);
}

async function useLocks(kv: Kv.Client): Promise<void> {
  const lock: Kv.Lock = await kv.lock("door", LEASE);
  const guard: Kv.Guard = { key: lock.guard.key, fencingToken: lock.guard.fencingToken };
  const guarded: Kv.WriteOptions = { guard };
  await kv.put("guarded", "", guarded);
  await lock.release();
  await fails(kv.delete("guarded", guarded), "lockLost");
  same(
    await kv.withLock("door", (next) => !next.signal.aborted && next.fencingToken > lock.fencingToken, LEASE),
    true,
  );

  await using elected = await kv.campaign("job", "me", LEASE);
  const leaders: (Kv.Leader | undefined)[] = [
    await kv.leader("job", CALL),
    ...(await take(1, kv.observe("job", CALL))),
  ];
  for (const leader of leaders) same([leader?.value, leader?.fencingToken], ["me", elected.fencingToken]);
}

async function useFaults(cluster: TestCluster, kv: Kv.Client): Promise<void> {
  await cluster.restart(await cluster.killLeader());
  const leader = await cluster.leader();
  await cluster.pause(leader);
  await cluster.resume(leader);
  await cluster.kill(leader);
  same((await kv.get("number"))?.value, "2");
}

for (const code of CODES) {
  const error = new KvError(code, "text", { cause: "why", revision: 3 });
  same([error.name, error.code, error.cause, error.revision], ["KvError", code, "why", 3]);
}
void ({
  endpoints: "host:2379",
  tls: { ca: "", cert: "", key: new Uint8Array() },
  user: "",
  password: "",
} satisfies Kv.ConnectOptions);

const options: ClusterOptions = { members: 3, flags: ["--snapshot-count=1000"], executable: undefined };
await using cluster = await startCluster(options);
await using kv = await connect({ endpoints: cluster.endpoints, ...CALL });
await useKeys(kv);
await useValues(kv);
await useLeases(kv);
await useLocks(kv);
await useFaults(cluster, kv);
await kv.close();
await fails(kv.get("number"), "closed");
await cluster.stop();
