/** `raftkv apply`, and the export of a directory, with a real member. */
import { expect } from "bun:test";
import { join } from "node:path";
import type { Client } from "../../../../src/client/sdk/index.ts";
import { longTest } from "../../../long-test.ts";
import { enableAuthWithAlice, startSite } from "../one-member-site.ts";

async function contentOf(kv: Client): Promise<object> {
  return Object.fromEntries(await Array.fromAsync(kv.list({ prefix: "" }), ({ key, value }) => [key, value]));
}

longTest("H8: a change is reviewed, applied in one revision, and taken back", async () => {
  await using site = await startSite();
  const { cluster, kv, run } = site;
  await kv.put("/apple/x", "other");
  await kv.put("/app/old", "1");
  await kv.put("/app/leader", "me", { ttl: 600 });
  const { revision } = await kv.put("/app/port", "80");
  const before = await contentOf(kv);
  await Bun.write(join(cluster.directory, "app.yaml"), 'port: 8080\nmotd: "\\e[2J"\n');
  const apply = "apply app.yaml --prefix /app --prune";
  const leased = "1 key left alone (with a lease, now or before):\n  /app/leader\n";
  const plan =
    "add     /app/motd\n  +\\u001b[2J\ndelete  /app/old\n  -1\nchange  /app/port\n  -80\n  +8080\n" +
    `${leased}would add 1 key, change 1 and delete 1\n`;

  expect(await run(`${apply} --dry-run`)).toEqual({
    exitCode: 1,
    stdout: `${plan}to refuse if the prefix changes after this review, give --if-revision ${revision}\n`,
    stderr: "",
  });
  expect(JSON.parse((await run(`${apply} --dry-run --json`)).stdout)).toMatchObject({
    revision: Number(revision),
    writes: [
      { type: "add" },
      { type: "delete" },
      { type: "change", key: "/app/port", diff: ["-80", "+8080"] },
    ],
  });
  expect(await run(apply)).toMatchObject({ exitCode: 6, stderr: expect.stringContaining("give --yes") });
  const outdated = `${apply} --if-revision ${Number(revision) - 1}`;
  expect([(await run(`${outdated} --yes`)).exitCode, (await run(`${outdated} --dry-run`)).exitCode]).toEqual([
    1, 6,
  ]);
  expect(await contentOf(kv)).toEqual(before);

  const next = Number(revision) + 1;
  expect(await run(`${apply} --yes --if-revision ${revision}`)).toEqual({
    exitCode: 0,
    stdout:
      `${plan}put 2 keys and deleted 1 in revision ${next}\n${leased}` +
      `to take this back, with the same --address and login: raftkv undo ${next}\n`,
    stderr: "",
  });
  expect(await contentOf(kv)).toEqual({
    "/app/leader": "me",
    "/app/motd": "\u001B[2J",
    "/app/port": "8080",
    "/apple/x": "other",
  });
  expect([(await run(`${apply} --dry-run`)).exitCode, (await run(apply)).exitCode]).toEqual([0, 0]);
  await run(`undo ${next} --yes`);
  expect(await contentOf(kv)).toEqual(before);
});

longTest("--prune refuses an empty prefix, and a source that is empty or incomplete", async () => {
  await using site = await startSite();
  const { kv, run } = site;
  await kv.put("app/a", "1");
  const part = JSON.stringify({
    header: { revision: 2 },
    kvs: [{ key: btoa("app/b"), mod_revision: 2, value: "" }],
    count: 2,
  });
  for (const [prefix, stdin, exitCode, problem] of [
    ["", '{"b":"2"}', 2, "--prefix needs a value"],
    ["/", '{"b":"2"}', 2, "more than slashes"],
    ["app/", "{}", 6, "has no keys"],
    ["app/", part, 6, "--prune needs all keys"],
  ] as const)
    expect(await run(`apply - --prefix ${prefix} --prune --yes`, stdin)).toMatchObject({
      exitCode,
      stderr: expect.stringContaining(problem),
    });
  expect(await contentOf(kv)).toEqual({ "app/a": "1" });
});

longTest(
  "a user of one prefix applies a large change with --split, exports it, and takes it back",
  async () => {
    await using site = await startSite();
    const { cluster, run } = site;
    await enableAuthWithAlice(cluster, "READWRITE");
    const map = JSON.stringify(
      Object.fromEntries(Array.from({ length: 300 }, (_, n) => [`d${n % 7}/k${n}`, n])),
    );
    const asAlice = (line: string): ReturnType<typeof run> => run(`${line} --user alice:pw`, map);

    expect((await asAlice("apply - --prefix other --dry-run")).exitCode).toBe(5);
    expect(await asAlice("apply - --prefix app --yes")).toMatchObject({
      exitCode: 6,
      stderr: expect.stringContaining("nothing was changed: the 300 writes do not fit into one transaction"),
    });
    const { revisions, undoWith } = JSON.parse(
      (await asAlice("apply - --prefix app --yes --split --json")).stdout,
    );
    expect(revisions).toHaveLength(3);
    expect((await asAlice("export out/ --prefix app")).stdout).toStartWith("exported 300 keys");
    expect((await asAlice("export dump --prefix app/")).exitCode).toBe(0);
    for (const source of ["out", "dump"])
      expect((await asAlice(`apply ${source} --prefix app --prune --dry-run`)).exitCode).toBe(0);
    expect((await asAlice(`${undoWith.replace("raftkv ", "")} --yes`)).stdout).toContain("deleted 300");
    await Bun.write(join(cluster.directory, ".env"), "A=1\n");
    expect((await asAlice(`apply .env --prefix app --yes`)).stdout).toContain("put 1 key and deleted 0");
  },
);
