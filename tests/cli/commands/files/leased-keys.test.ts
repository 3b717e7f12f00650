/** How undo, import and export treat leased keys and a user's rights, with a real member. */
import { expect } from "bun:test";
import { longTest } from "../../../long-test.ts";
import { enableAuthWithAlice, startSite } from "../one-member-site.ts";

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

longTest("import takes no key from a living lease, and restores the other keys with a TTL", async () => {
  await using site = await startSite();
  const { kv, run } = site;
  const lease = await kv.lease({ ttl: 600 });
  await kv.put("expired", "old", { ttl: 600 });
  await kv.put("leader", "old", { lease });
  await kv.put("plain", "old");
  await kv.put("taken", "old");
  const lock = await kv.lock("x", { ttl: 600 });
  const { stdout } = await run("export -");
  await kv.delete("expired");
  await kv.put("leader", "new", { lease });
  await kv.put("taken", "new", { lease });
  const holders = (): Promise<unknown> =>
    Promise.all(["leader", "taken", lock.guard.key].map((key) => kv.get(key)));
  const before = await holders();

  const twice = '{"key":"twice","value":"1","ttl":600}\n{"key":"twice","value":"2"}\n';
  const { exitCode, stdout: json } = await run("import - --json", stdout + twice);
  const { lines, skipped } = JSON.parse(json);
  expect([exitCode, lines, skipped.toSorted()]).toEqual([0, 4, ["leader", "taken", lock.guard.key]]);
  expect(await holders()).toEqual(before);
  expect([(await kv.get("expired"))?.value, (await kv.get("twice"))?.value]).toEqual(["old", "2"]);
});

longTest(
  "import needs only the permission to write, and then says that it has not looked for leases",
  async () => {
    await using site = await startSite();
    await enableAuthWithAlice(site.cluster, "WRITE");
    expect(await site.run("import - --user alice:pw", '{"key":"app/a","value":"1"}')).toMatchObject({
      exitCode: 0,
      stderr: "warning: keys that you may not read were written even if they had a lease\n",
    });
  },
);

longTest("a user exports a prefix that it may read, and no other", async () => {
  await using site = await startSite();
  const { cluster, kv, run } = site;
  await kv.put("app/a", "1", { ttl: 600 });
  const { revision } = await kv.put("secret", "2");
  await enableAuthWithAlice(cluster, "READ");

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
