/** Uses all that release 0.5 adds to the exports in afa4fc6c.mts. It must compile and run with every later release, so it never changes. */
import { connect, KvError } from "raftkv";
import type * as Kv from "raftkv";
import { startCluster } from "raftkv/testing";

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

async function useLists(kv: Kv.Store<string, Kv.Bytes>): Promise<void> {
  const { revision, values } = await kv.update(
    ["a/1", "a/2", "a/3"],
    ([first = "1"]) => [first, "2", "3"],
    CALL,
  );
  same(values satisfies [Kv.Bytes, Kv.Bytes, Kv.Bytes], ["1", "2", "3"]);
  await kv.delete("a/2");
  const page: Kv.ListOptions = { ...CALL, prefix: "a/", revision, start: "a/2", reverse: true, limit: 1 };
  same(
    (await take(3, kv.list(page))).map(({ value }) => value),
    ["2"],
  );
  const keys: Kv.KeyListing = kv.keys({ prefix: "a/", reverse: true });
  same(await take(3, keys), ["a/3", "a/1"]);
  same(await keys.revision(), revision + 1);
  same([await kv.count({ prefix: "a/" }), await kv.count({ ...CALL, prefix: "a/", revision })], [2, 3]);

  const options: Kv.WatchOptions = { fromRevision: revision, previous: true };
  const events: Kv.WatchEvent<string>[] = await take(4, kv.watch({ prefix: "a/", ...options }));
  same(
    events.map((event) => event.isLastOfRevision),
    [false, false, true, true],
  );
  same(
    events.map((event) => event.previous?.value),
    [undefined, undefined, undefined, "2"],
  );
}

async function useInvalidValues(kv: Kv.Client): Promise<void> {
  const { revision } = await kv.put("json/bad", "{");
  await kv.put("json/good", "1");
  const errors: KvError[] = [];
  const skipping: Kv.InvalidOptions = { onInvalid: (error) => errors.push(error) };
  const options = { prefix: "json/", ...skipping };
  const numbers = kv.json<number>();
  same((await take(1, numbers.list(options)))[0]?.value, 1);
  same((await take(1, numbers.watch({ ...options, fromRevision: revision })))[0]?.value, 1);
  same((await take(1, numbers.history(options)))[0]?.value, 1);
  await using mirror = await numbers.mirror(options);
  same([...mirror.values()], [1]);
  same(errors.length, 4);
  for (const error of errors)
    same([error.code, error.key, error.revision], ["invalidValue", "json/bad", revision]);
}

async function useMirror(kv: Kv.Client): Promise<void> {
  const options: Kv.MirrorOptions = { ...CALL, prefix: "m/" };
  const mirror: Kv.Mirror<string> = await kv.mirror(options);
  const changed = new Promise<void>((resolve) => {
    const remove: () => void = mirror.onChange(() => {
      remove();
      resolve();
    });
  });
  const { revision } = await kv.put("m/1", "one");
  await Promise.all([changed, mirror.reach(revision, CALL)]);
  same([mirror.revision >= revision, mirror.isInTouch, mirror.error?.code], [true, true, undefined]);
  await mirror.close();
  const map: ReadonlyMap<string, string> = mirror;
  same([...map], [["m/1", "one"]]);
  same([map.size, map.has("m/1"), map.get("m/1")], [1, true, "one"]);
}

async function useRegistration(kv: Kv.Client): Promise<void> {
  await using registration: Kv.Registration = await kv.register("service", "here", LEASE);
  same(
    [registration.isRegistered, registration.signal.aborted, registration.error?.code],
    [true, false, undefined],
  );
  const entry = await kv.get("service");
  same(JSON.stringify(entry).includes(`"lease":"${entry?.lease}"`), true);
  await registration.close();
  same([registration.signal.aborted, await kv.get("service")], [true, undefined]);
}

async function useLocks(kv: Kv.Client): Promise<void> {
  const options: Kv.LockOptions = { ...LEASE, value: "me" };
  const lock: Kv.Lock | undefined = await kv.tryLock("door", options);
  same([(await kv.leader("door"))?.value, await kv.tryLock("door")], ["me", undefined]);
  await lock?.release();
  same((await kv.withLock("door", () => kv.leader("door"), options))?.value, "me");
}

same(new KvError("invalidValue", "text", { key: "a" }).key, "a");

await using cluster = await startCluster({ members: 1 });
await using kv = await connect({ endpoints: cluster.endpoints, ...CALL });
await useLists(kv);
await useInvalidValues(kv);
await useMirror(kv);
await useRegistration(kv);
await useLocks(kv);
const held = await kv.lock("door", LEASE);
const closing: Kv.CloseOptions = { timeoutMs: 1000 };
await kv.close(closing);
same(held.signal.aborted, true);
await fails(kv.get("a/1"), "closed");
const listener: (signal: string) => Promise<void> = kv.close;
await listener("SIGTERM");
