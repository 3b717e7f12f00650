/** The commands for keys and values, with a real cluster. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { openArchiveObjectStore } from "../../../../src/cli/shared/archive/archive-options.ts";
import { EtcdClient } from "../../../../src/client/commands/etcd-client.ts";
import { tenPuts } from "../../../backup/archive/sample-archive.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { freePort } from "../../fake-frontend.ts";
import { raftkv } from "../../raftkv-process.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

const NO_ARCHIVE_OPTIONS = {
  "archive-key": null,
  "s3-endpoint": null,
  "s3-region": null,
  "s3-ca": null,
  "s3-instance-metadata": false,
};

let cluster: Deployment;

beforeAll(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend("--start", "3");
  await waitFor("the cluster serves", () => cluster.put("ready", "yes").then(() => true));
});

afterAll(() => cluster.close());

/** Runs a command in this process. `args` has no "--". */
function run(...args: readonly string[]) {
  return runCommand([...args, "--address", cluster.frontendAddress]);
}

/** Starts a command whose output is collected. `rest` follows "--". */
function start(args: readonly string[], rest: readonly string[] = [], stdin = new Uint8Array()) {
  const end = rest.length === 0 ? [] : ["--", ...rest];
  const child = Bun.spawn([EXECUTABLE, ...args, "--address", cluster.frontendAddress, ...end], {
    cwd: cluster.directory,
    stdin: new Blob([stdin]),
    stdout: "pipe",
    stderr: "pipe",
  });
  const printed: Buffer[] = [];
  const reading = (async () => {
    for await (const chunk of child.stdout) printed.push(Buffer.from(chunk));
  })();
  return {
    child,
    output: () => Buffer.concat(printed),
    async end() {
      const stderr = await child.stderr.text();
      await reading;
      return { exitCode: await child.exited, stdout: Buffer.concat(printed), stderr };
    },
  };
}

async function stdoutOf(...args: readonly string[]): Promise<string> {
  return (await start(args).end()).stdout.toString();
}

async function shownAtTerminal(...args: readonly string[]): Promise<string> {
  return (await raftkvAtTerminal([...args, "--address", cluster.frontendAddress], [], cluster.directory))
    .shown;
}

async function jsonLines(...args: readonly string[]): Promise<readonly object[]> {
  const { stdout } = await start([...args, "--json"]).end();
  return parseLines(stdout);
}

function parseLines(text: Buffer): readonly object[] {
  return text
    .toString()
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => JSON.parse(line) as object);
}

longTest("I1: get prints exactly the bytes that put has read from stdin", async () => {
  for (const value of [Buffer.of(0xff, 0, 0x0a), Buffer.of(0xff), Buffer.alloc(1 << 20, "ü\n")]) {
    expect(await start(["put", "copy", "-"], [], value).end()).toMatchObject({ exitCode: 0 });
    using etcd = new EtcdClient(cluster.frontendAddress, 60_000);
    const { kvs } = await etcd.call("KV/Range", { key: Buffer.from("copy") });
    expect(kvs[0]?.value.equals(value)).toBe(true);
    expect((await start(["get", "copy"]).end()).stdout.equals(value)).toBe(true);
  }
});

longTest("I1: a pipe gets whole values and no headings, and a terminal gets lines", async () => {
  const value = `\xff\x1b ${"x".repeat(100)}\n`;
  await start(["put", "raw/\u001B", "-"], [], Buffer.from(value, "latin1")).end();
  const revision = String(Number(await change("raw/\u001B", null)) - 1);
  const piped = async (line: string): Promise<string> =>
    (await start(line.split(" ")).end()).stdout.toString("latin1");
  expect(await piped(`get raw/\u001B --at ${revision}`)).toBe(value);
  expect(await piped(`list raw/ --at ${revision}`)).toBe(`raw/\u001B\t${value}\n`);
  expect(await piped(`get raw/ --prefix --at ${revision}`)).toBe(`raw/\u001B\t${value}\n`);
  expect(await piped(`list raw/ --keys-only --at ${revision}`)).toBe("raw/\u001B\n");
  expect(await piped("list raw/")).toBe("");
  const changes = [`put\traw/\u001B\t${value}\n`, "delete\traw/\u001B\n"];
  expect((await piped("history raw/ --prefix")).split(/^\d+\t\S+\t127.0.0.1\t/m)).toEqual(["", ...changes]);
  const watch = start(["watch", "raw/", "--prefix", "--from", revision]);
  await waitFor("both changes are printed", () => watch.output().includes("delete"));
  watch.child.kill();
  expect((await watch.end()).stdout.toString("latin1").split(/^\d+\t/m)).toEqual(["", ...changes]);
  expect(await shownAtTerminal("get", "ready")).toBe("yes\n");
});

longTest("du prints the largest children, the sum of the others, and keys as text", async () => {
  for (const [key, length] of [
    ["a/1", 2000],
    ["a/1", 992],
    ["\x1b[2J", 100],
    ["b", 1],
    ["c", 1],
  ] as const) {
    await cluster.put(`/du/${key}`, "v".repeat(length));
  }
  expect(await stdoutOf("du", "/du/", "--limit", "1")).toBe(
    "1\t999\t2007\t/du/a/\n3\t120\t0\t(3 more)\n4\t1119\t2007\t(total)\n",
  );
  expect((await shownAtTerminal("du", "/du/", "--limit", "2")).trimEnd().split("\n")).toEqual([
    "KEYS    BYTES  HISTORY  NAME",
    "   1    999 B  2.01 kB  /du/a/",
    String.raw`   1    108 B      0 B  /du/\u001b[2J`,
    "   2     12 B      0 B  (2 more)",
    "   4  1.12 kB  2.01 kB  (total)",
  ]);
  expect((await run("du", "/du/", "--limit", "1", "--json")).output.json).toMatchObject({
    children: [{ name: "/du/a/", isPrefix: true, keys: 1, bytes: 999, historyBytes: 2007 }],
    others: { children: 3, keys: 3, bytes: 120, historyBytes: 0 },
    total: { keys: 4 },
  });
});

longTest("I1: keys and values that are not text are shown and accepted in base64", async () => {
  const key = { base64: "YmluL/8=" };
  await start(["put", "--base64", key.base64, "-"], [], Buffer.of(0xff)).end();
  expect((await run("get", "--base64", key.base64)).output.json).toEqual({
    key,
    found: true,
    value: { base64: "/w==" },
    revision: expect.any(Number),
  });
  expect(await shownAtTerminal("list", "--prefix", "bin/")).toBe(
    'KEY                    VALUE\n{"base64":"YmluL/8="}  {"base64":"/w=="}\n',
  );
  expect(await jsonLines("get", "bin/", "--prefix")).toEqual([
    { key, value: { base64: "/w==" }, revision: expect.any(Number) },
  ]);
  expect((await run("delete", "--base64", key.base64)).output.json).toEqual({
    deleted: 1,
    revision: expect.any(Number),
  });
  expect(await failureLine(["get", "--base64", "ü"])).toBe('with --base64, "ü" must be base64');
});

test("C4: a missing key is exit code 1 and an empty stdout, an empty value is exit code 0", async () => {
  expect(await run("get", "nope")).toMatchObject({
    exitCode: 1,
    output: { stdout: null, stderr: "no such key: nope", json: { key: "nope", found: false, value: null } },
  });
  await run("put", "empty", "");
  expect(await run("get", "empty")).toMatchObject({
    exitCode: 0,
    output: { json: { found: true, value: "" } },
  });
});

longTest("list shows keys in their order, also more than fit into one page", async () => {
  const lines = Array.from(
    { length: 2500 },
    (_, n) => `{"key":"many/${String(n).padStart(4, "0")}","value":"${n}"}\n`,
  );
  expect((await start(["import", "-"], [], Buffer.from(lines.join(""))).end()).exitCode).toBe(0);
  const all = await jsonLines("list", "--prefix", "many/", "--keys-only");
  expect(all.length).toBe(2500);
  expect(all.at(-1)).toEqual({ key: "many/2499", revision: expect.any(Number) });
  await run("put", "many/0001", `two\nlines ${"x".repeat(100)}`);
  expect(await shownAtTerminal("list", "--prefix", "many/", "--limit", "2")).toBe(
    `KEY        VALUE\nmany/0000  0\nmany/0001  two\\nlines ${"x".repeat(49)}…\n`,
  );
});

test("delete says how many keys it has deleted, and fails if that is none", async () => {
  for (const key of ["gone/1", "gone/2", "gone"]) await run("put", key, "");
  expect((await run("delete", "gone/", "--prefix")).output.stdout).toBe("deleted 2 keys");
  expect((await run("delete", "gone")).output.stdout).toBe("deleted 1 key");
  expect(await run("delete", "gone")).toMatchObject({ exitCode: 1, output: { json: { deleted: 0 } } });
  expect(await run("delete", "", "--prefix")).toMatchObject({ exitCode: 2 });
});

longTest("W6: a key that was put with --ttl is deleted after that time", async () => {
  expect(await run("put", "short", "life", "--ttl", "2s")).toMatchObject({ exitCode: 0 });
  await waitFor("the key is deleted", async () => (await run("get", "short")).exitCode === 1);
});

longTest("W1: watch prints every change once, also when the leader is killed, until Ctrl-C", async () => {
  await run("put", "watched/0", "v");
  const [first] = await jsonLines("list", "--prefix", "watched/");
  const { revision } = first as { readonly revision: number };
  const watch = start(["watch", "watched/", "--prefix", "--from", String(revision), "--json"]);
  await waitFor("the first change is printed", () => parseLines(watch.output()).length === 1);
  const leader = await cluster.leader(3);
  await cluster.kill([leader.id]);
  await cluster.put("watched/1", "v");
  await cluster.startServer(leader.id);
  await run("delete", "watched/", "--prefix");
  await waitFor("all changes are printed", () => parseLines(watch.output()).length >= 4);
  watch.child.kill("SIGINT");
  expect(await watch.end()).toMatchObject({ exitCode: 130, stderr: "" });
  expect(parseLines(watch.output())).toEqual([
    { type: "put", key: "watched/0", value: "v", revision },
    { type: "put", key: "watched/1", value: "v", revision: revision + 1 },
    { type: "delete", key: "watched/0", revision: revision + 2 },
    { type: "delete", key: "watched/1", revision: revision + 2 },
  ]);
});

longTest("lock runs one command at a time, and passes its signals and exit code on", async () => {
  const first = start(["lock", "door"], ["sh", "-c", 'trap "exit 7" TERM; echo first; sleep 600 & wait']);
  await waitFor("the first command runs", () => first.output().length > 0);
  const second = start(["lock", "door"], ["echo", "second"]);
  await waitFor("the second one is in the queue", async () => (await keysOfLock("door")).length === 2);
  expect(second.output().length).toBe(0);
  first.child.kill("SIGTERM");
  expect(await first.end()).toMatchObject({ exitCode: 7, stderr: "" });
  expect(await second.end()).toMatchObject({ exitCode: 0, stdout: Buffer.from("second\n") });
  expect(await keysOfLock("door")).toEqual([]);
});

test("the command of a lost lock is killed, with everything that it has started", async () => {
  const holder = start(
    ["lock", "lost", "--ttl", "6s"],
    ["sh", "-c", 'trap "" TERM; echo held; sleep 600; echo late'],
  );
  await waitFor("the command runs", () => holder.output().length > 0);
  const [key = ""] = await keysOfLock("lost");
  using client = new EtcdClient(cluster.frontendAddress, 30_000);
  await client.call("Lease/LeaseRevoke", { ID: BigInt.asIntN(64, BigInt(`0x${key.slice(5)}`)).toString() });
  const { exitCode, stdout, stderr } = await holder.end();
  expect([exitCode, String(stdout)]).toEqual([4, "held\n"]);
  expect(stderr).toStartWith('raftkv: the lock "lost" was lost: ');
});

longTest("a command uses the first address of a list that responds", async () => {
  const [closed, alsoClosed] = [`127.0.0.1:${await freePort()}`, `localhost:${await freePort()}`];
  using silent = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  const list = `${closed},127.0.0.1:${silent.port},http://${cluster.frontendAddress}/`;
  expect((await runCommand(["--address", list, "get", "ready", "--timeout", "1m"])).exitCode).toBe(0);
  const failure = await failureLine(["put", "k", "v", "--address", `${closed},${alsoClosed}`]);
  expect(failure).toMatch(new RegExp(`answers at ${closed}.*answers at ${alsoClosed}`));
});

longTest("a command takes the port from config.ini, and only without --address", async () => {
  await using directory = await temporaryDirectory();
  const get = async (config: string, ...args: readonly string[]): Promise<string> => {
    await Bun.write(`${directory.path}/config.ini`, config);
    const { stdout, stderr } = await raftkv(["get", "ready", ...args], { cwd: directory.path });
    return stdout + stderr;
  };
  expect(await get(`[Other]\nno setting\n[frontend]\nport = ${cluster.frontendPort}\n[Raft]\n?`)).toBe("yes");
  expect(await get("[FrontEnd]\nport = x")).toStartWith('raftkv: config.ini: [FrontEnd] port = "x"');
  expect(await get("[FrontEnd]\nport = x", "--address", cluster.frontendAddress)).toBe("yes");
});

longTest("the keys with a prefix are listed and exported, and the list can be imported", async () => {
  for (const key of ["copy", "copy/a", "copy0"]) await run("put", key, "1");
  const listed = (await start(["list", "copy/", "--json"]).end()).stdout;
  expect(parseLines(listed)).toMatchObject([{ key: "copy/a", value: "1" }]);
  await run("delete", "copy/a");
  expect((await start(["import", "-"], [], new Uint8Array(listed)).end()).exitCode).toBe(0);
  const exported = (await start(["export", "-", "--prefix", "copy/"]).end()).stdout;
  expect(parseLines(exported)).toEqual([{ key: "copy/a", value: "1" }]);
});

/** Puts a key, or deletes it for null. Resolves to the revision. */
async function change(key: string, value: string | null): Promise<string> {
  using etcd = new EtcdClient(cluster.frontendAddress, 60_000);
  const request = { key: Buffer.from(key), value: Buffer.from(value ?? "") };
  return (await etcd.call(value === null ? "KV/DeleteRange" : "KV/Put", request)).header.revision;
}

longTest("history shows when a key was changed, and --at reads it at that time", async () => {
  const first = Number(await change("past/\u001B[2J", "one\n"));
  const shown = await shownAtTerminal("history", "past/", "--prefix", "--since", "1h");
  const [, time = ""] = /^ +\d+ +(\S+) +127.0.0.1 +put +past\/\\u001b\[2J +one\\n$/m.exec(shown) ?? [];
  await change("past/\u001B[2J", null);
  expect((await run("get", "past/\u001B[2J", "--at", time)).output.json).toMatchObject({
    value: "one\n",
    at: { revision: first, time, asked: time },
  });
  expect(await jsonLines("history", "past/\u001B[2J", "--since", String(first + 1))).toMatchObject([
    { revision: first + 1, type: "delete", value: null },
  ]);
  const file = `${cluster.directory}/past.jsonl`;
  await run("export", file, "--prefix", "past/", "--at", String(first));
  expect(await Bun.file(file).json()).toEqual({ key: "past/\u001B[2J", value: "one\n" });
  expect((await run("list", "--at", "2999-01-01")).output.stderr).toContain(
    "is in the future: the newest is revision",
  );
  expect((await run("list", "--at", "1999-01-01")).output.stderr).toMatch(
    /the oldest .* revision \d.*--from ARCHIVE/,
  );
});

longTest("undo asks, leaves a key that was changed again alone, and can be undone", async () => {
  for (const key of ["undo/a", "undo/b"]) await change(key, "old");
  await run("delete", "undo/", "--prefix");
  const deletion = String(Number(await change("undo/b", "new")) - 1);
  const args = ["undo", deletion, "--address", cluster.frontendAddress];
  expect((await start(["undo", deletion]).end()).stderr).toContain("no terminal to ask at, so give --yes");
  expect((await raftkvAtTerminal(args, [], cluster.directory)).shown).toContain(
    "cancelled: nothing was changed",
  );
  const { exitCode, shown } = await raftkvAtTerminal(args, ["y\n"], cluster.directory);
  expect(exitCode).toBe(1);
  expect(shown).toMatch(
    /put +undo\/a = old\n[^]*\[y\/N\][^]*1 key left alone \(changed again\):\n +undo\/b\n/,
  );
  expect(await stdoutOf("list", "undo/")).toMatch(/undo\/a\told\nundo\/b\tnew\n$/);
  const [, own = ""] =
    /to take this back, with the same --address and login: raftkv undo (\d+)/.exec(shown) ?? [];
  expect((await run("undo", own, "--yes", "--json")).output.json).toMatchObject({
    ok: true,
    counts: { delete: 1 },
  });
  const back = await run(
    "undo",
    "--prefix",
    "undo/",
    "--to",
    String(Number(deletion) - 1),
    "--yes",
    "--json",
  );
  expect(back.output.json).toMatchObject({ ok: true, counts: { put: 2 } });
  expect(await stdoutOf("list", "undo/")).toMatch(/undo\/a\told\nundo\/b\told\n$/);
});

longTest(
  "--from reads an archive without a cluster, and undo takes keys from another cluster only if that is named",
  async () => {
    const archive = `${cluster.directory}/archive`;
    await tenPuts(await openArchiveObjectStore(archive, NO_ARCHIVE_OPTIONS, "write"));
    const alone = ["--from", archive, "--address", `127.0.0.1:${await freePort()}`];
    expect(
      (await runCommand(["get", "k2", "--at", "2026-03-01T14:00:02Z", ...alone])).output.json,
    ).toMatchObject({
      value: "v2",
      at: { revision: 3, zone: "UTC" },
    });
    expect((await raftkv(["list", "k1", ...alone])).stdout).toMatch(/^k1\tv1\nk10\tv10\n$/);
    expect(await failureLine(["get", "k2", "--at", "12", ...alone])).toContain(
      "the newest that it has is revision 11",
    );
    expect(await jsonLines("history", "k", "--prefix", "--limit", "2", "--from", archive)).toMatchObject([
      { key: "k9" },
      { key: "k10" },
    ]);
    expect(await jsonLines("history", "k9", "--from", archive)).toMatchObject([
      { revision: 10, author: { user: "alice" } },
    ]);

    const undo = ["undo", "--from", archive, "--yes", "--json", "--prefix", "k3"];
    expect((await run(...undo, "--to", "5")).output.stderr).toContain(
      "is not an archive of the running cluster",
    );
    expect((await run(...undo, "4", "--from-cluster", "one")).output.stderr).toContain(
      "cannot be undone in cluster",
    );
    expect((await run(...undo, "--to", "5", "--from-cluster", "one")).exitCode).toBe(0);
    expect(String((await run("get", "k3")).output.stdout)).toBe("v3");
  },
);

longTest(
  "without a leader, commands fail with one clear line, and a lock ends its command in time",
  async () => {
    const holder = start(
      ["lock", "end", "--ttl", "6s"],
      ["sh", "-c", 'trap "echo ended; exit" TERM; echo held; sleep 600 & wait'],
    );
    await waitFor("the command runs", () => holder.output().length > 0);
    await run("put", "leased", "v", "--ttl", "1h");
    await waitFor("the last server has the key", async () => (await cluster.getOn(2, "leased")) === "v");
    await cluster.kill([0, 1]);
    // A watch that begins before that would wait for the next leader.
    await waitFor("the last server knows no leader", async () => {
      return String((await run("status")).output.stdout).includes("no leader");
    });
    const at = ["--timeout", "1", "--address", cluster.frontendAddress];
    const commands = ["get k", "list", "put k v", "put k v --ttl 5s", "delete k", "watch k"];
    const lines = await Promise.all(commands.map((command) => failureLine([...command.split(" "), ...at])));
    for (const line of lines) expect(line).toMatch(/leader|did not answer|no answer/);
    expect((await raftkv(["lock", "k", ...at, "--", "true"])).stderr).toMatch(
      /^raftkv: .*(leader|did not answer).*\n$/,
    );
    const outages = ["get k", "put k v --ttl 5s"].map((command) => raftkv([...command.split(" "), ...at]));
    const locks = ["0", "100ms"].map((wait) => raftkv(["lock", "end", "--wait", wait, ...at, "--", "true"]));
    expect((await Promise.all([...outages, ...locks])).map(({ exitCode }) => exitCode)).toEqual([3, 3, 3, 3]);
    const local = await run("get", "leased", "--consistency", "local", "--json");
    expect(local.output.json).toMatchObject({ value: "v", lease: expect.any(String) });
    expect(local.output.json).not.toHaveProperty("ttl");
    expect(await holder.end()).toMatchObject({ exitCode: 4, stdout: Buffer.from("held\nended\n") });
    expect(await run("get", "ready", "--consistency", "local")).toMatchObject({ exitCode: 0 });
  },
);

async function keysOfLock(name: string): Promise<readonly string[]> {
  using client = new EtcdClient(cluster.frontendAddress, 30_000);
  const { kvs } = await client.call("KV/Range", {
    key: Buffer.from(`${name}/`),
    range_end: Buffer.from(`${name}0`),
  });
  return kvs.map(({ key }) => key.toString());
}
