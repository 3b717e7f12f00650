/** The service Watch. With ETCD=host:port, the tests judge a real etcd. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { longTest } from "../../long-test.ts";
import { bytes, failure, prefix, type EtcdApi } from "./etcd-api.ts";
import { EtcdTarget, onlyRaftKv } from "./etcd-target.ts";

let cluster: EtcdTarget;
let client: EtcdApi;
/** A prefix of its own for each test. */
let name: string;
let tests = 0;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterAll(() => cluster.close());

beforeEach(() => {
  tests += 1;
  // An etcd may still have the keys of another run.
  name = `${Date.now()}-${tests}/`;
});

/** Returns the fields that ask for all keys of the test. */
function all(more: object = {}): object {
  return { range_end: prefix(name).range_end, ...more };
}

test("watches are created in the order asked, with ids from 0 that are never given twice", async () => {
  const watch = client.watch();
  const from = await client.put(`${name}a`);
  watch.ask(name, all({ start_revision: from }));
  watch.ask(name, all({ watch_id: 2 }));
  watch.ask(name, all());
  watch.ask(name, all());
  const answers = [];
  while (answers.length < 5) answers.push(await watch.next());
  expect(answers.filter((answer) => answer.endsWith("created"))).toEqual([
    "0 created",
    "2 created",
    "1 created",
    "3 created",
  ]);
  expect(answers.indexOf("0 created")).toBeLessThan(answers.indexOf(`0: put ${name}a= @${from}`));
  watch.unwatch(3);
  expect(await watch.next()).toBe("3 canceled");
  expect(await watch.create(name, all())).toBe("4");
  watch.cancel();
});

test("a watch that cannot be is refused at once, and the stream goes on", async () => {
  const watch = client.watch();
  expect(await watch.create(name, { watch_id: 7 })).toBe("7");
  watch.ask(name, { watch_id: 7 });
  expect(await watch.next()).toBe(
    "-1 created canceled (mvcc: duplicate watch ID provided on the WatchStream)",
  );
  watch.ask("b", { range_end: bytes("a") });
  expect(await watch.next()).toBe("-1 created canceled (mvcc: watcher range is empty)");
  watch.ask("b", { range_end: bytes("b") });
  expect(await watch.next()).toBe("-1 created canceled (mvcc: watcher range is empty)");
  watch.ask(name, { start_revision: -1 });
  expect(await watch.next()).toBe(
    "-1 created canceled (etcdserver: mvcc: required revision has been compacted)",
  );
  watch.stream.send({});
  expect(await watch.create(name)).toBe("0");
  watch.cancel();
});

test("W1: a watch gets each change once, in order: those before it, and those after", async () => {
  const first = await client.put(`${name}a`, "1");
  const watch = client.watch();
  await watch.create(name, all({ start_revision: first }));
  await client.put(`${name}a`, "2");
  await client.put("other", "3");
  await client.delete(`${name}a`);
  await client.put(`${name}b`, "4");
  expect(await watch.events(4)).toEqual([
    `put ${name}a=1 @${first}`,
    `put ${name}a=2 @${first + 1}`,
    `delete ${name}a @${first + 3}`,
    `put ${name}b=4 @${first + 4}`,
  ]);
  watch.cancel();
});

test("an empty key means the first one, and the range end \\0 every later key", async () => {
  const watch = client.watch();
  const from = await client.put(`${name}b`);
  await watch.create("", { range_end: bytes("\0") });
  await watch.create(`${name}b`, { range_end: bytes("\0") });
  await watch.create("");
  await client.put(`${name}a`);
  expect(await watch.next()).toBe(`0: put ${name}a= @${from + 1}`);
  await client.put(`${name}c`);
  const both = [await watch.next(), await watch.next()];
  expect(both.toSorted()).toEqual([`0: put ${name}c= @${from + 2}`, `1: put ${name}c= @${from + 2}`]);
  watch.cancel();
});

test("a watch can start in the future", async () => {
  const watch = client.watch();
  const from = await client.put(`${name}a`);
  await watch.create(name, all({ start_revision: from + 3 }));
  for (const value of ["1", "2", "3"]) await client.put(`${name}a`, value);
  expect(await watch.next()).toBe(`0: put ${name}a=3 @${from + 3}`);
  watch.cancel();
});

test("W2: one revision is never split, and a watch in step learns the revision of its event", async () => {
  const watch = client.watch();
  await watch.create(name, all());
  const put = (key: string): object => ({ request_put: { key: bytes(`${name}${key}`) } });
  const { header } = await client.call("KV/Txn", { success: [put("b"), put("a")] });
  const response = await watch.stream.next();
  expect(response.events.map(({ kv }) => kv.key.toString())).toEqual([`${name}b`, `${name}a`]);
  expect(response.header.revision).toBe(header.revision);
  watch.cancel();
});

test("a watch that begins after a write never reports it", async () => {
  const watch = client.watch();
  for (let at = 0; at < 10; at += 1) {
    await client.put(`${name}${at}`, "before");
    await watch.create(`${name}${at}`);
    const revision = await client.put(`${name}${at}`, "after");
    expect(await watch.next()).toBe(`${at}: put ${name}${at}=after @${revision}`);
  }
  watch.cancel();
});

test("a client that has sent its last request still gets events", async () => {
  const watch = client.watch();
  await watch.create(name);
  watch.stream.end();
  const revision = await client.put(name, "1");
  expect(await watch.next()).toBe(`0: put ${name}=1 @${revision}`);
  watch.cancel();
});

test("a cancelled watch says so once, and an unknown one not at all", async () => {
  const watch = client.watch();
  await watch.create(name);
  watch.unwatch(5);
  watch.unwatch(0);
  watch.unwatch(0);
  expect(await watch.next()).toBe("0 canceled");
  await client.put(name);
  expect(await watch.create(name)).toBe("1");
  watch.cancel();
});

test("filters drop events, and responses that are left empty", async () => {
  const watch = client.watch();
  await watch.create(name, all({ filters: ["NOPUT"] }));
  await watch.create(name, all({ filters: ["NODELETE"] }));
  await watch.create(name, all({ filters: ["NODELETE", "NOPUT"] }));
  const revision = await client.put(`${name}a`);
  expect(await watch.next()).toBe(`1: put ${name}a= @${revision}`);
  await client.delete(`${name}a`);
  expect(await watch.next()).toBe(`0: delete ${name}a @${revision + 1}`);
  await client.put(`${name}a`);
  expect(await watch.next()).toBe(`1: put ${name}a= @${revision + 2}`);
  watch.cancel();
});

test("the former version comes only if asked for, and not with a new key", async () => {
  const watch = client.watch();
  const first = await client.put(name, "1");
  await watch.create(name, { prev_kv: true, start_revision: first });
  await client.put(name, "2");
  await client.delete(name);
  await client.put(name, "3");
  expect(await watch.events(4)).toEqual([
    `put ${name}=1 @${first}`,
    `put ${name}=2 @${first + 1} was 1 @${first}`,
    `delete ${name} @${first + 2} was 2 @${first + 1}`,
    `put ${name}=3 @${first + 3}`,
  ]);
  watch.cancel();
});

test("W3: compacted changes end a watch, but those at the compacted revision are still there", async () => {
  const watch = client.watch();
  const first = await client.put(name, "1");
  await client.delete(name);
  await client.call("KV/Compact", { revision: first + 1 });
  await client.put(name, "2");
  watch.ask(name, { start_revision: first });
  expect([await watch.next(), await watch.next()]).toEqual([
    "0 created",
    `0 canceled compacted ${first + 1}`,
  ]);
  await watch.create(name, { start_revision: first + 1, prev_kv: true });
  expect(await watch.events(2)).toEqual([`delete ${name} @${first + 1}`, `put ${name}=2 @${first + 2}`]);
  watch.cancel();
});

test("progress is reported for all watches together, if each has got everything", async () => {
  const watch = client.watch();
  const revision = await client.put(name);
  // Without watches, nothing is reported.
  watch.requestProgress();
  await watch.create(`${name}a`);
  await watch.create(`${name}b`);
  watch.requestProgress();
  expect(await watch.next()).toBe(`-1: progress ${revision}`);
  // A watch that starts later does not know the present revision.
  await watch.create(name, { start_revision: revision + 2 });
  watch.requestProgress();
  watch.unwatch(2);
  expect(await watch.next()).toBe("2 canceled");
  watch.requestProgress();
  expect(await watch.next()).toBe(`-1: progress ${revision}`);
  watch.cancel();
});

longTest("a large response comes in parts if the client allows it", async () => {
  const large = "x".repeat(300_000);
  const keys = ["a", "b", "c", "d", "e"];
  const from = await client.put(name);
  const put = (key: string): object => ({
    request_put: { key: bytes(`${name}${key}`), value: bytes(large) },
  });
  const results = [];
  for (let at = 0; at < 3; at += 1)
    results.push(await client.call("KV/Txn", { success: keys.slice(0, 4).map(put) }));
  const whole = client.watch();
  await whole.create(name, all({ start_revision: from + 1 }));
  const parts = client.watch();
  await parts.create(name, all({ start_revision: from + 1, fragment: true }));
  let revisions: string[] = [];
  while (revisions.length < 12) {
    const { events, fragment } = await whole.stream.next();
    expect(fragment).toBe(false);
    expect(events.length % 4).toBe(0);
    revisions.push(...events.map(({ kv }) => kv.mod_revision));
  }
  revisions = [];
  let isPart = false;
  let count = 0;
  while (revisions.length < 12) {
    const response = await parts.stream.next();
    isPart = response.fragment;
    count += Number(isPart);
    revisions.push(...response.events.map(({ kv }) => kv.mod_revision));
    expect(isPart || revisions.length % 4 === 0).toBe(true);
  }
  expect(isPart).toBe(false);
  expect(count).toBeGreaterThan(0);
  whole.cancel();
  parts.cancel();
});

// The last test: it leaves the cluster without a leader.
onlyRaftKv.longTest("a server without the others ends the calls that require a leader", async () => {
  const { id } = await cluster.leader();
  const left = cluster.client(id);
  const [strict, patient] = [left.watch({ hasleader: "true" }), left.watch()];
  await Promise.all([strict.create(name), patient.create(name)]);
  await cluster.deployment.kill([0, 1, 2].filter((other) => other !== id));
  expect(await failure(strict.next())).toBe("14 etcdserver: no leader");
  const put = left.call("KV/Put", { key: bytes(name) }, { metadata: { hasleader: "true" } });
  expect(await failure(put)).toBe("14 etcdserver: no leader");
  expect(await patient.create(`${name}a`)).toBe("1");
  patient.cancel();
});
