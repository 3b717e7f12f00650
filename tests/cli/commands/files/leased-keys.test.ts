/** How undo, import and export treat leased keys and a user's rights, with a real member. */
import { expect } from "bun:test";
import { connect, type Client } from "../../../../src/client/sdk/index.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { raftkv, type Finished } from "../../raftkv-process.ts";

interface Site extends AsyncDisposable {
  readonly cluster: Deployment;
  readonly kv: Client;
  /** Runs a command, whose arguments contain no spaces. */
  run(line: string, stdin?: string): Promise<Finished>;
}

async function startSite(): Promise<Site> {
  await using cleanup = new AsyncDisposableStack();
  const cluster = cleanup.use(await Deployment.create({ style: "etcd" }));
  await cluster.bootstrap([0], { flags: ["--bcrypt-cost=4"] });
  const address = cluster.clientAddress(0);
  const kv = cleanup.use(await waitFor("the member serves", () => connect({ endpoints: address })));
  const owned = cleanup.move();
  return {
    cluster,
    kv,
    run: (line, stdin = "") =>
      raftkv([...line.split(" "), "--address", address], { cwd: cluster.directory, stdin }),
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

longTest("H6: undo leaves a held lock and other leased keys alone, lists them, and succeeds", async () => {
  await using site = await startSite();
  const { kv, run } = site;
  const lease = await kv.lease({ ttl: 600 });
  await kv.put("app/released", "", { lease });
  await kv.put("app/taken", "plain");
  const { revision } = await kv.put("app/config", "good");
  const lock = await kv.lock("app/leader", { ttl: 600 });
  await kv.delete("app/released");
  await kv.put("app/taken", "leased", { lease });
  await kv.put("app/config", "bad");

  const one = await run(`undo ${lock.fencingToken} --yes`);
  expect([one.exitCode, one.stdout]).toEqual([
    0,
    `no key was written\n1 key left alone (with a lease, now or before):\n  ${lock.guard.key}\n`,
  ]);
  const all = await run(`undo --prefix app/ --to ${revision} --yes --json`);
  expect([all.exitCode, JSON.parse(all.stdout).leftAlone]).toEqual([
    0,
    [lock.guard.key, "app/released", "app/taken"].map((key) => ({ key, reason: "leased" })),
  ]);
  expect(await Array.fromAsync(kv.list({ prefix: "app/" }), ({ key, value }) => [key, value])).toEqual([
    ["app/config", "good"],
    [lock.guard.key, ""],
    ["app/taken", "leased"],
  ]);
});

longTest("import makes no leased key permanent, whichever command has printed it", async () => {
  await using site = await startSite();
  const { cluster, kv, run } = site;
  await kv.put("a/leased", "1", { ttl: 600 });
  await kv.put("a/plain", "2");
  const range = await cluster.call(0, "kv/range", { key: btoa("a/"), range_end: btoa("a0") });
  const printed = await Promise.all([run("list --json"), run("get a/ --prefix --json")]);
  const exported = await Promise.all([run("export -"), run("export - --prefix a/")]);

  for (const dump of [JSON.stringify(range), ...printed.map(({ stdout }) => stdout)]) {
    await kv.delete({ prefix: "a/" });
    const { exitCode, stdout } = await run("import - --json", dump);
    expect([exitCode, JSON.parse(stdout)]).toMatchObject([0, { lines: 1, skipped: ["a/leased"] }]);
    expect(await Array.fromAsync(kv.keys({ prefix: "a/" }))).toEqual(["a/plain"]);
  }
  for (const { stdout } of exported) {
    await kv.delete({ prefix: "a/" });
    expect(stdout).toBe('{"key":"a/leased","value":"1","ttl":600}\n{"key":"a/plain","value":"2"}\n');
    expect((await run("import -", stdout)).stderr).toBe("");
    expect((await kv.get("a/leased"))?.lease).toBeTypeOf("bigint");
  }
});

longTest(
  "import leaves the key of a held lock with its holder, and restores other keys with a TTL",
  async () => {
    await using site = await startSite();
    const { cluster, kv, run } = site;
    const lease = 0x694d7f0c2a1b3e04n;
    const [held, session] = [`job/${lease.toString(16)}`, "session/694d7f0c2a1b3e05"];
    await cluster.call(0, "lease/grant", { ID: String(lease), TTL: 600 });
    await cluster.call(0, "lock/lock", { name: btoa("job"), lease: String(lease) });
    await kv.put(session, "old", { lease });
    const { stdout } = await run("export -");
    await kv.put(session, "new", { lease });

    expect((await run("import -", stdout)).stderr).toBe(
      `skipped 1 key of locks or elections that are in use:\n  ${held}\n`,
    );
    expect([(await kv.get(held))?.lease, (await kv.get(session))?.value]).toEqual([lease, "old"]);
  },
);

longTest("a user exports a prefix that it may read, and no other", async () => {
  await using site = await startSite();
  const { cluster, kv, run } = site;
  await kv.put("app/a", "1", { ttl: 600 });
  const { revision } = await kv.put("secret", "2");
  const perm = { permType: "READ", key: btoa("app/"), range_end: btoa("app0") };
  for (const [path, body] of [
    ["user/add", { name: "root", password: "pw" }],
    ["user/grant", { user: "root", role: "root" }],
    ["user/add", { name: "alice", password: "pw" }],
    ["role/add", { name: "app" }],
    ["role/grant", { name: "app", perm }],
    ["user/grant", { user: "alice", role: "app" }],
    ["enable", {}],
  ] as const)
    await cluster.call(0, `auth/${path}`, body);

  expect(await run("export - --prefix app/ --user alice:pw")).toEqual({
    exitCode: 0,
    stdout: '{"key":"app/a","value":"1","ttl":600}\n',
    stderr: `exported the state at revision ${revision}\n`,
  });
  expect(await run("export - --prefix secret --user alice:pw")).toMatchObject({
    exitCode: 5,
    stdout: "",
    stderr: expect.stringContaining("no role of the user alice permits this"),
  });
});
