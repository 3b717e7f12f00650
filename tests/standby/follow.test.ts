/** The commands on real processes. The source is RaftKV, or the executable that RAFTKV_TEST_SOURCE names. */
import { expect } from "bun:test";
import { cp, rm } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../../src/client/sdk/index.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { Deployment } from "../harness/deployment.ts";
import type { LoggedProcess } from "../harness/processes.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";
import { forward } from "./balancer.ts";

/** Makes a copy look like a volume snapshot, which no member recognises. */
const WITHOUT_JUMP = "--bump-revision=0";

async function post(members: Deployment, path: string, body: object) {
  return (
    await fetch(`${members.clientUrl(0)}/v3/${path}`, { method: "POST", body: JSON.stringify(body) })
  ).text();
}
const put = (members: Deployment, key: string) =>
  post(members, "kv/put", { key: btoa(key), value: btoa("v") });
const has = async (members: Deployment, key: string) =>
  (await post(members, "kv/range", { key: btoa(key), serializable: true })).includes("kvs");
const said = (process: LoggedProcess, text: string) =>
  waitFor(text, () => process.output().includes(text)).catch(withOutputOf(process));
/** Like `process.ended`, but rejects if the process keeps running. */
const endOf = (process: LoggedProcess) =>
  waitFor("the process ends", () => !process.isRunning).then(() => process.ended, withOutputOf(process));
const withOutputOf = (process: LoggedProcess) => (error: unknown) => {
  throw new Error(`${String(error)}\n${process.output()}`);
};
const exited = (code: number, text: string) => ({ code, output: expect.stringContaining(text) });
const kill = (process: LoggedProcess) => process.stop("SIGKILL");

/** A standby that has the key "a", and is proven equal. */
async function following(stack: AsyncDisposableStack) {
  const source = stack.use(
    await Deployment.create({ style: "etcd", program: process.env["RAFTKV_TEST_SOURCE"] }),
  );
  const standby = stack.use(await Deployment.create({ style: "etcd" }));
  const [member] = await Promise.all([source.start(0), standby.start(0)]);
  let count = 0;
  const raftkv = (...args: string[]) =>
    standby.spawn(`command-${count++}`, [EXECUTABLE, ...args, "--address", standby.clientAddress(0)]);
  const follow = (verb: string, ...flags: string[]) => raftkv("follow", verb, source.clientUrl(0), ...flags);
  await put(source, "a");
  const agent = follow("run");
  await waitFor("no problem", async () => (await raftkv("follow", "status").ended).code === 0);
  return { source, standby, member, agent, raftkv, follow };
}

longTest(
  "Y5: a takeover can be aborted and repeated, waits for the source to stop, and a client goes on",
  async () => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, member, agent, raftkv, follow } = await following(stack);
    const page = (path: string) => fetch(`${standby.clientUrl(0)}/${path}`);
    expect([(await page("readyz")).status, (await page("readyz?exclude=standby")).status]).toEqual([
      503, 200,
    ]);
    expect(await (await page("metrics")).text()).toContain("raftkv_standby_differs 0");
    expect(await put(standby, "b")).toContain("is a standby");
    expect(await post(standby, "kv/range", { key: btoa("a") })).toContain("is a standby");
    expect(await post(standby, "lease/keepalive", { ID: 1 })).toContain("is a standby");
    expect((await follow("takeover").ended).output).toContain("go on with --yes");
    expect((await follow("takeover", "--source-is-lost", "--yes").ended).output).toContain("is not lost");

    const first = follow("takeover", "--yes");
    await said(first, "still accepts connections");
    expect(await put(source, "b")).toContain("corrupt cluster");
    expect((await raftkv("check").ended).output).toContain("A takeover has begun");
    expect(await endOf(follow("takeover", "--abort"))).toEqual(exited(0, "The fence is lifted"));
    expect((await endOf(first)).code).toBe(1);

    const client = stack.use(await connect({ endpoints: source.clientAddress(0) }));
    const watch = client.watch({ prefix: "c" })[Symbol.asyncIterator]();
    await client.put("c", "before");
    expect((await watch.next()).value?.value).toBe("before");
    const second = follow("takeover", "--yes");
    await said(second, "Stop every member");
    await kill(second);
    await kill(member);
    const confirmed = follow("takeover", "--yes", "--stopped", "m0");
    expect(await endOf(confirmed)).toEqual(exited(0, "The standby has taken over"));
    expect(await endOf(agent)).toEqual(exited(0, "nothing to follow"));
    expect((await page("readyz")).status).toBe(200);
    expect((await endOf(follow("run"))).code).toBe(0);
    const other = await endOf(raftkv("follow", "run", standby.clientUrl(0)));
    expect(other).toEqual(exited(1, "no standby any more"));
    expect((await follow("takeover", "--abort").ended).output).toContain("the fence stays");

    stack.use(forward(source.clientAddress(0), standby.clientAddress(0)));
    await client.put("c", "after");
    expect((await watch.next()).value?.value).toBe("after");
  },
);

longTest("Y4: a standby keeps its data when the source comes back empty, and opens with a bump", async () => {
  await using stack = new AsyncDisposableStack();
  const { source, standby, member, agent, raftkv, follow } = await following(stack);
  await Promise.all([kill(agent), kill(member)]);
  await rm(source.dataDirectory(0), { recursive: true });
  const empty = await source.start(0);
  for (const key of "xyz") await put(source, key);
  await said(follow("run"), "keeps its data");
  expect([await has(standby, "a"), await has(standby, "z")]).toEqual([true, false]);
  expect((await raftkv("check").ended).output).toContain("keeps its data");
  expect((await follow("takeover", "--yes").ended).code).toBe(1);
  await kill(empty);
  expect((await follow("takeover", "--source-is-lost", "--yes").ended).output).toMatch(
    /may be missing.*has taken over/s,
  );
  expect(await put(standby, "b")).toMatch(/"revision":"\d{14}"/);
});

longTest(
  "Y3: a standby that has missed a compaction cannot take over, and loads a new snapshot",
  async () => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, agent, raftkv, follow } = await following(stack);
    await kill(agent);
    for (const key of "abc") await put(source, key);
    await post(source, "kv/compaction", { revision: 5 });
    expect((await follow("takeover", "--yes").ended).output).toContain("is behind");
    await said(follow("run"), "the snapshot is loaded");
    expect(await has(standby, "c")).toBeTrue();
    await waitFor("the event", async () =>
      (await raftkv("events").ended).output.includes("because the source compacted"),
    );
  },
);

longTest.each(["was seen empty, and begins alike", "has compacted all evidence"])(
  "Y4: only --reload accepts a wiped source that %s",
  async (what) => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, member, agent, follow } = await following(stack);
    for (const key of "bcdefghijklmn") await put(source, key);
    await waitFor("the last key", () => has(standby, "n"));
    await Promise.all([kill(agent), kill(member)]);
    await rm(source.dataDirectory(0), { recursive: true });
    await source.start(0);
    expect((await follow("run", "--reload").ended).output).toContain("the source is empty");
    if (what.includes("empty")) {
      const first = follow("run");
      await said(first, "has come back empty");
      await kill(first);
      for (const key of "abcdz") await put(source, key);
    } else {
      for (const key of "z".repeat(20)) await put(source, key);
      await post(source, "kv/compaction", { revision: 21 });
    }
    await said(follow("run"), "keeps its data");
    expect(await has(standby, "n")).toBeTrue();
    expect((await follow("run", "--reload").ended).code).toBe(0);
    expect([await has(standby, "n"), await has(standby, "z")]).toEqual([false, true]);
  },
);

longTest("Y5: a source is not lost for a mistake in TLS, and not stopped while it is paused", async () => {
  await using stack = new AsyncDisposableStack();
  const { source, member, agent, raftkv, follow } = await following(stack);
  await kill(agent);
  const lost = raftkv(
    "follow",
    "takeover",
    `https://${source.clientAddress(0)}`,
    "--source-is-lost",
    "--yes",
  );
  expect((await lost.ended).output).toContain("is not lost");
  const first = follow("takeover", "--yes");
  await said(first, "Stop every member");
  await kill(first);
  member.signal("SIGSTOP");
  expect((await follow("takeover", "--yes", "--stopped", "m0").ended).code).toBe(1);
});

longTest(
  "Y5: a rolled-back source with as many changes of users gives the standby its own users",
  async () => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, member, agent, follow } = await following(stack);
    const [data, copy] = [source.dataDirectory(0), join(source.directory, "copy")];
    await kill(member);
    await cp(data, copy, { recursive: true });
    const later = await source.start(0);
    await post(source, "auth/user/add", { name: "former", password: "p" });
    await said(agent, "users and roles of the source are copied");
    await Promise.all([kill(agent), kill(later)]);
    await source.start(0, { flags: [`--data-dir=${copy}`, WITHOUT_JUMP] });
    await post(source, "auth/user/add", { name: "present", password: "p" });
    await said(follow("takeover", "--yes"), "Stop every member");
    expect(await post(standby, "auth/user/list", {})).toContain('["present"]');
  },
);

longTest("Y5: a takeover that has seen a lifted fence does not open the standby later", async () => {
  await using stack = new AsyncDisposableStack();
  const { source, member, agent, follow } = await following(stack);
  await kill(agent);
  const first = follow("takeover", "--yes");
  await said(first, "Stop every member");
  await kill(first);
  await Bun.$`${EXECUTABLE} follow fence ${source.clientUrl(0)} --abort --yes`.quiet();
  await put(source, "b");
  expect((await follow("takeover", "--yes").ended).output).toContain("is behind");
  await kill(member);
  expect((await follow("takeover", "--yes").ended).output).toContain("--source-is-lost");
});

/** Stops the agent, and starts a copy of the source as member 1 beside it. */
async function startCopy({ source, member, agent }: Awaited<ReturnType<typeof following>>) {
  await Promise.all([kill(agent), kill(member)]);
  const copy = join(source.directory, "copy");
  await cp(source.dataDirectory(0), copy, { recursive: true });
  await Promise.all([source.start(0), source.start(1, { flags: [`--data-dir=${copy}`, WITHOUT_JUMP] })]);
}

longTest("Y3: an agent does not follow a copy that is still equal", async () => {
  await using stack = new AsyncDisposableStack();
  const pair = await following(stack);
  const { source, raftkv } = pair;
  await startCopy(pair);
  await put(source, "b");
  const mistaken = raftkv("follow", "run", source.clientUrl(1));
  await waitFor("a verdict", () => /following the source|may be a copy/.test(mistaken.output()));
  expect(mistaken.output()).toContain("may be a copy");
});

longTest(
  "Y4: a copy does not replace a standby whose load balancer is down, but --reload accepts it",
  async () => {
    await using stack = new AsyncDisposableStack();
    const pair = await following(stack);
    const { source, standby, raftkv } = pair;
    await startCopy(pair);
    await put(source, "b");
    {
      using _ = forward(source.clientAddress(2), source.clientAddress(0));
      const agent = raftkv("follow", "run", source.clientUrl(2));
      await waitFor("the key", () => has(standby, "b"));
      await kill(agent);
    }
    const mistaken = raftkv("follow", "run", source.clientUrl(1));
    await waitFor("a verdict", () => /following the source|may be a copy/.test(mistaken.output()));
    expect(await has(standby, "b")).toBeTrue();
    await kill(mistaken);
    expect((await raftkv("follow", "run", source.clientUrl(1), "--reload").ended).code).toBe(0);
    await said(raftkv("follow", "run", source.clientUrl(1)), "following the source");
  },
);

longTest("Y5: --abort at a copy of the source does not call the fenced source unfenced", async () => {
  await using stack = new AsyncDisposableStack();
  const pair = await following(stack);
  const { source, raftkv, follow } = pair;
  await startCopy(pair);
  const first = follow("takeover", "--yes");
  await said(first, "Stop every member");
  await kill(first);
  expect((await raftkv("follow", "takeover", source.clientUrl(1), "--abort").ended).code).toBe(1);
  expect((await raftkv("follow", "status").ended).output).toContain("A takeover has begun");
});

longTest("with --await-standby, no client can write before the agent has claimed the cluster", async () => {
  await using source = await Deployment.create({ style: "etcd" });
  await using standby = await Deployment.create({ style: "etcd" });
  const flags = ["--await-standby"];
  await source.start(0);
  await put(source, "a");
  // The flag has no effect on a cluster with data.
  await source.stop([0]);
  await source.start(0, { flags });
  expect(await put(source, "b")).toContain('"revision":"3"');

  standby.launch(0, { flags });
  const readiness = async (): Promise<string> =>
    (await fetch(`${standby.clientUrl(0)}/readyz?exclude=standby`)).text();
  await waitFor("the member waits", async () => (await readiness()).includes("--await-standby"));
  expect(await put(standby, "early")).toContain("no leader");
  standby.spawn("agent", [EXECUTABLE, "follow", "run", source.clientUrl(0), "--address", standby.peerUrl(0)]);
  await waitFor("the copy", () => has(standby, "b"));
  expect(await readiness()).toBe("ok\n");
});

longTest("a member that waits for its cluster is not taken for an old release", async () => {
  await using standby = await Deployment.create({ style: "etcd" });
  standby.launch(0, { peers: [0, 1, 2] });
  await waitFor("the member is alive", async () => (await fetch(`${standby.clientUrl(0)}/livez`)).ok);
  const command = [EXECUTABLE, "follow", "status", "--timeout=1", "--address", standby.peerUrl(0)];
  expect((await standby.spawn("status", command).ended).output).toContain("no leader");
});

longTest("a prefix can be exported from a standby, which still refuses a linearizable list", async () => {
  await using stack = new AsyncDisposableStack();
  const { raftkv } = await following(stack);
  expect(await raftkv("export", "-", "--prefix", "a").ended).toMatchObject({
    code: 0,
    output: expect.stringContaining('{"key":"a","value":"v"}'),
  });
  expect((await raftkv("list").ended).output).toContain("is a standby");
});

longTest(
  "Y9: alarm disarm cannot lift the fence of an interrupted takeover, whose repetition has every write",
  async () => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, member, agent, follow } = await following(stack);
    const takeover = follow("takeover", "--yes");
    await said(takeover, "Stop every member");
    await Promise.all([kill(takeover), kill(agent)]);

    const { alarms } = JSON.parse(await post(source, "maintenance/alarm", {}));
    const answer = await post(source, "maintenance/alarm", { ...alarms[0], action: "DEACTIVATE" });
    expect(answer).toContain("raftkv follow takeover");
    expect(await put(source, "b")).toContain("corrupt cluster");

    await kill(member);
    expect((await follow("takeover", "--yes", "--stopped=m0").ended).code).toBe(0);
    expect(await has(standby, "a")).toBe(true);
  },
);
