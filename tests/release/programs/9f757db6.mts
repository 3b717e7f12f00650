/** Uses all that release 0.8 adds to the exports of the client. It must compile and run with every later release, so it never changes. */
import { connect, DELETE } from "raftkv";
import type * as Kv from "raftkv";
import { startCluster } from "raftkv/testing";

function same<Value>(actual: Value, expected: NoInfer<Value>): void {
  if (JSON.stringify(actual) === JSON.stringify(expected)) return;
  throw new Error(`expected ${JSON.stringify(expected)}, but got ${JSON.stringify(actual)}`);
}

await using cluster = await startCluster({ members: 1 });
await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 60_000 });
const view: Kv.View = kv.withPrefix("app/");

const ifAbsent: Kv.ConditionalPutOptions = { ifRevision: 0 };
same((await view.put("a", "1", ifAbsent)).succeeded, true);
same((await view.put("a", "2", ifAbsent)).succeeded, false);
same([(await kv.get("app/a"))?.value, await view.ttl("a")], ["1", undefined]);

const expiring: Kv.UpdateOptions = { ttl: 600 };
await view.update("b", () => "2", expiring);
await view.transaction({ success: [{ put: "c", value: "3", ttl: 600 }] });
same([typeof (await view.ttl("b")), typeof (await view.ttl("c"))], ["number", "number"]);

const listed: string[] = [];
for await (const { key } of view.list({ prefix: "", end: "c" })) listed.push(key);
same(listed, ["a", "b"]);

const mirror = await view.mirror({ prefix: "" });
const changed = new Promise<readonly Kv.MirrorChange<string>[]>((resolve) => mirror.onChange(resolve));
const deletion: Kv.Deletion = DELETE;
same((await view.update("a", () => deletion)).value, undefined);
same(
  (await changed).map(({ type, key, previous }) => [type, key, previous]),
  [["delete", "a", "1"]],
);
same((await view.update(["b", "c"], () => [DELETE, "4"])).values, [undefined, "4"]);
same((await kv.json<number>().withPrefix("app/").get("c"))?.value, 4);
