/** The commands that show revisions or depend on them, with a real member. */
import { expect } from "bun:test";
import { mkdtemp, readdir, stat } from "node:fs/promises";
import { dirname } from "node:path";
import { EtcdClient } from "../../../../src/client/commands/etcd-client.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { afterLongTests, beforeLongTests } from "../../../long-hooks.ts";
import { longTest } from "../../../long-test.ts";
import { needs } from "../../../needs.ts";
import { runCommand } from "../../command-answer.ts";
import { raftkv } from "../../raftkv-process.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
});

afterLongTests(() => cluster.close());

function at(): readonly string[] {
  return ["--address", cluster.clientAddress(0)];
}

async function json(...args: readonly string[]): Promise<Readonly<Record<string, unknown>>> {
  const { exitCode, output } = await runCommand([...args, "--json", ...at()]);
  return { exitCode, ...output.json };
}

/** Edits a key with a shell script as the editor. `left` is what remains in the temporary directory. */
async function edit(key: string, script: string) {
  const TMPDIR = await mkdtemp(`${cluster.directory}/with space `);
  const env = {
    TMPDIR,
    VISUAL: "",
    EDITOR: `sh -c '${script}' editor`,
    RAFTKV: EXECUTABLE,
    RAFTKV_ADDRESS: cluster.clientAddress(0),
  };
  const result = await raftkv(["edit", key], { env });
  const [, kept = ""] = /Your edit is in (.*)\n/.exec(result.stderr) ?? [];
  return { ...result, kept, left: await readdir(TMPDIR) };
}

longTest("put --if-revision writes only at the revision that get and put show", async () => {
  expect(await json("get", "cas")).toMatchObject({ exitCode: 1, revision: 0 });
  expect(await json("put", "cas", "a", "--if-revision", "1")).toMatchObject({ exitCode: 1, revision: 0 });
  const { revision } = await json("put", "cas", "a", "--if-revision", "0");
  await json("put", "other", "v");
  expect(await json("get", "cas")).toEqual({ exitCode: 0, key: "cas", found: true, value: "a", revision });
  for (const stale of ["0", "1"]) {
    const refused = await json("put", "cas", "b", "--if-revision", stale, "--ttl", "1h");
    expect(refused).toEqual({ exitCode: 1, ok: false, key: "cas", revision });
  }
  using etcd = new EtcdClient(cluster.clientAddress(0), 60_000);
  expect((await etcd.call("Lease/LeaseLeases", {})).leases).toEqual([]);
  const written = await json("put", "cas", "c", "--if-revision", String(revision), "--ttl", "1h");
  const read = await json("get", "cas");
  expect(read).toMatchObject({ value: "c", revision: written["revision"] });
  expect(read["ttl"]).toBeWithin(3000, 3601);
  expect(await json("get", "cas", "--at", String(written["revision"]))).not.toHaveProperty("ttl");
});

longTest("undo takes back a transaction that has put and then deleted its keys", async () => {
  await json("put", "twice/existing", "old");
  const keys = ["twice/existing", "twice/new"].map(btoa);
  const success = ["request_put", "request_delete_range"].flatMap((kind) =>
    keys.map((key) => ({ request_txn: { success: [{ [kind]: { key } }] } })),
  );
  const { header } = await cluster.call(0, "kv/txn", { success });
  expect(await json("undo", header.revision, "--yes")).toMatchObject({ exitCode: 0 });
  expect(await json("get", "twice/existing")).toMatchObject({ value: "old" });
  expect(await json("get", "twice/new")).toMatchObject({ found: false });
});

longTest("delete --if-revision deletes only at the revision that get shows", async () => {
  const { revision } = await json("put", "owned", "a");
  await json("put", "other", "v");
  for (const stale of ["0", "1"]) {
    const { exitCode, output } = await runCommand(["delete", "owned", "--if-revision", stale, ...at()]);
    expect([exitCode, output.stderr]).toEqual([1, expect.stringContaining(`revision ${revision}`)]);
  }
  const flags = ["--if-revision", String(revision)];
  expect((await raftkv(["delete", "owned", "--prefix", ...flags, ...at()])).exitCode).toBe(2);
  expect(await json("delete", "owned", ...flags)).toMatchObject({ exitCode: 0, deleted: 1 });
  expect(await json("delete", "owned", ...flags)).toEqual({ exitCode: 1, deleted: 0, revision: null });
});

longTest("edit keeps the lease, and a final newline only if the value had one", async () => {
  for (const [before, after] of [
    ["old", "new"],
    ["old\n", "new\n"],
  ] as const) {
    await json("put", "app.yaml", before, "--ttl", "1h");
    const { lease } = await json("get", "app.yaml");
    expect(await edit("app.yaml", 'echo new >"$1"')).toMatchObject({ exitCode: 0, stdout: "OK\n", left: [] });
    expect(await json("get", "app.yaml")).toMatchObject({ value: after, lease });
  }
  await edit("../..", 'echo created >"$1"');
  expect(await json("get", "../..")).toMatchObject({ value: "created" });
});

longTest("edit leaves SIGINT to the editor", async () => {
  const args = ["edit", "interrupted", ...at()];
  const env = { VISUAL: "kill -INT $PPID; echo saved >", EDITOR: "false" };
  expect(await raftkv(args, { env })).toMatchObject({ exitCode: 0 });
  expect(await json("get", "interrupted")).toMatchObject({ value: "saved" });
});

longTest("edit writes nothing if the value is unchanged or the editor fails", async () => {
  const { revision } = await json("put", "same", "v");
  expect(await edit("same", 'echo >>"$1"')).toMatchObject({ exitCode: 0, stdout: "unchanged\n", left: [] });
  expect(await edit("same", "exit 1")).toMatchObject({ exitCode: 6, left: [] });
  const crashed = await edit("same", 'printf half >"$1"; exit 1');
  expect([crashed.exitCode, await Bun.file(crashed.kept).text()]).toEqual([6, "half"]);
  expect(await json("get", "same")).toMatchObject({ value: "v", revision });
});

longTest("edit never overwrites another writer, and keeps an edit that was not written", async () => {
  for (const value of ["created", "changed"]) {
    const { exitCode, kept } = await edit("race", `printf mine >"$1"; "$RAFTKV" put race ${value}`);
    expect([exitCode, await Bun.file(kept).text()]).toEqual([1, "mine"]);
    expect([(await stat(kept)).mode & 0o077, (await stat(dirname(kept))).mode & 0o077]).toEqual([0, 0]);
    expect(await json("get", "race")).toMatchObject({ value });
  }
  const large = await edit("race", 'head -c 3000000 /dev/zero >"$1"');
  expect([large.exitCode, Bun.file(large.kept).size]).toEqual([6, 3_000_000]);
});

longTest("a delete gives its revision, and that of a prefix tells a terminal how to undo it", async () => {
  const { revision } = await json("put", "tree/a", "v");
  const { shown } = await raftkvAtTerminal(["delete", "tree/", "--prefix", ...at()], [], cluster.directory);
  const [, undo = ""] = /: raftkv (undo .*)\n/.exec(shown) ?? [];
  expect(undo).toBe(`undo ${Number(revision) + 1} ${at().join(" ")}`);
  await runCommand([...undo.split(" "), "--yes", "--json"]);
  const piped = await raftkv(["delete", "tree/", "--prefix", ...at()]);
  expect(piped).toEqual({ exitCode: 0, stdout: "deleted 1 key\n", stderr: "" });
  const put = await json("put", "tree/a", "v");
  expect(await json("delete", "tree/a")).toMatchObject({ revision: Number(put["revision"]) + 1 });
  expect(await json("delete", "tree/a")).toEqual({ exitCode: 1, deleted: 0, revision: null });
});

longTest("history --limit shows the end of the history", async () => {
  const lines = Array.from({ length: 2200 }, (_, n) => `{"key":"log/${n}","value":"${n}"}\n`);
  await raftkv(["import", "-", ...at()], { stdin: lines.join("") });
  await json("delete", "log/", "--prefix");
  const { revision } = await json("put", "log/1", "last");
  const history = async (...args: readonly string[]): Promise<readonly string[]> =>
    (await raftkv(["history", ...args, ...at()])).stdout.split("\n").slice(0, -1);
  const all = await history("log/", "--prefix");
  expect(all.length).toBe(4401);
  for (const limit of [3, 4200, 5000])
    expect(await history("log/", "--prefix", "--limit", String(limit))).toEqual(all.slice(-limit));
  expect(await history("log/1", "--limit", "1")).toEqual([expect.stringMatching(/put\tlast$/)]);
  expect(await history("log/", "--prefix", "--limit", "9", "--since", String(revision))).toEqual(
    all.slice(-1),
  );
});

needs("Linux", process.platform === "linux").longTest(
  "a value that cannot be printed does not look like a missing key",
  async () => {
    await json("put", "present", "v");
    const program = ["sh", "-c", '"$@" >/dev/full', "sh", EXECUTABLE];
    expect((await raftkv(["get", "present", ...at()], { program })).exitCode).toBe(6);
  },
);
