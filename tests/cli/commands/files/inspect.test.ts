import { expect, test } from "bun:test";
import { readdir, readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import {
  logFileName,
  EVENTS_FILE,
  LAST_KNOWN_PEERS_FILE,
  METRIC_SERIES_FILE,
} from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { writeClusterRecord } from "../../../../src/frontend/supervisor/cluster-record.ts";
import { inspectStateDirectory } from "../../../../src/frontend/supervisor/inspection.ts";
import { writeInspectedServer } from "../../../engine/storage/recovery/inspected-server.ts";
import { IDENTITY, MEMBERS, SPREAD, term } from "../../../engine/storage/sample-log.ts";
import { Member, NO_IDS, RAISE } from "../../../engine/storage/sample-member.ts";
import { snapshotBytes } from "../../../engine/storage/sample-snapshot.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { raftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

const fs = new OsFileSystem();

async function writeCluster(stateDir: string, recordedId = "cluster-a"): Promise<void> {
  for (const serverId of [0, 1, 2]) {
    await writeInspectedServer(fs, stateDir, { clusterId: "cluster-a", serverId, members: MEMBERS });
  }
  await writeClusterRecord(fs, stateDir, { state: "started", clusterId: recordedId, members: MEMBERS });
}

async function flipBit(path: string, offset: number): Promise<void> {
  const bytes = await readFile(path);
  bytes[offset] = (bytes[offset] ?? 0) ^ 2;
  await Bun.write(path, bytes);
}

/** Returns what an inspection could change by mistake: names, contents and times of change. */
async function fingerprint(directory: string): Promise<readonly string[]> {
  const names = (await readdir(directory, { recursive: true })).toSorted();
  return Promise.all(
    names.map(async (name) => {
      const path = join(directory, name);
      const stats = await stat(path);
      const text = stats.isFile() ? await Bun.file(path).text() : "";
      return `${name} ${stats.mtimeMs} ${stats.ctimeMs} ${Bun.hash(text)}`;
    }),
  );
}

test("a state directory without damage is exit code 0, and is not changed", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path);
  const before = await fingerprint(directory.path);
  const { exitCode, stdout, stderr } = await raftkv(["inspect", `${directory.path}/`]);
  expect([exitCode, stderr]).toEqual([0, ""]);
  expect(stdout).toStartWith(`${directory.path}: cluster cluster-a, servers 0, 1, 2\n`);
  expect(stdout.match(/^server [012]: would start$/gm)).toHaveLength(3);
  expect(stdout).toContain("term 3, vote for server 0");
  expect(stdout).toContain("state at entry 5, 3 keys");
  expect(stdout).toMatch(/entries 6 to \d+/);
  expect(stdout).toEndWith("\nnothing is damaged\n");
  expect(await fingerprint(directory.path)).toEqual(before);
});

longTest("P4: damage is exit code 1, and each damaged place is a line with its file and byte", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path);
  const log = join(directory.path, "server_0", logFileName(6));
  const snapshot = join(directory.path, "server_2", "snapshot-5.jsonl");
  await flipBit(log, 10);
  await flipBit(snapshot, 1);
  const { exitCode, output } = await runCommand(["inspect", directory.path]);
  expect(exitCode).toBe(1);
  expect(output.stdout).toContain(`damaged: ${log}: byte 0: `);
  expect(output.stdout).toContain(`damaged: ${snapshot}: byte 0: `);
  expect(String(output.stdout).match(/^server [02]: would not start: /gm)).toHaveLength(2);
  expect(output.stdout).toContain("server 1: would start\n");
  expect(output.json).toMatchObject({
    sound: false,
    cluster: { clusterId: "cluster-a" },
    servers: { length: 3 },
  });
});

test("P7: a damaged cluster.json is damage, and the servers are inspected all the same", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path);
  await Bun.write(join(directory.path, "cluster.json"), "{");
  const { exitCode, output } = await runCommand(["inspect", directory.path]);
  expect(exitCode).toBe(1);
  expect(output.stdout).toMatch(/^damaged: .*cluster\.json/m);
  expect(output.stdout).toContain("server 2: would start\n");
});

test("a directory that no frontend has used is not said to have an unreadable record", async () => {
  await using directory = await temporaryDirectory();
  const identity = { clusterId: "c", serverId: 1, members: initialConfiguration([1]) };
  await writeInspectedServer(fs, directory.path, identity);
  const { exitCode, output } = await runCommand(["inspect", directory.path]);
  expect(exitCode).toBe(0);
  expect(output.stdout).toStartWith(`${directory.path}: servers without a frontend\n`);
});

test("P10: a server of another cluster is damage", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path, "cluster-b");
  const { exitCode, output } = await runCommand(["inspect", directory.path]);
  expect(exitCode).toBe(1);
  expect(output.stdout).toContain("server_2.json: belongs to cluster cluster-a, not to cluster-b");
});

test("P9: a member without files would not start, unless it may be on another machine", async () => {
  await using directory = await temporaryDirectory();
  const identity = { clusterId: "c", serverId: 1, members: initialConfiguration([1]) };
  await writeInspectedServer(fs, directory.path, identity);
  await writeClusterRecord(fs, directory.path, { state: "started", clusterId: "c", members: SPREAD });
  const elsewhere = await runCommand(["inspect", directory.path]);
  expect([elsewhere.exitCode, elsewhere.output.stdout]).toEqual([0, expect.not.stringContaining("server 7")]);
  const members = initialConfiguration([0, 1]);
  await writeClusterRecord(fs, directory.path, { state: "started", clusterId: "c", members });
  const missing = await runCommand(["inspect", directory.path]);
  expect([missing.exitCode, missing.output.stdout]).toEqual([
    1,
    expect.stringContaining("server 0: would not start"),
  ]);
});

test("P10: a running server is reported as running", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path);
  const { servers, sound } = await inspectStateDirectory(fs, directory.path, new Set([1]));
  expect([sound, servers.map(({ start }) => start.kind)]).toEqual([true, ["starts", "running", "starts"]]);
});

test("a snapshot file is inspected by itself", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  const bytes = await snapshotBytes();
  await Bun.write(file, bytes);
  const { exitCode, output } = await runCommand(["inspect", file]);
  expect([exitCode, output.stdout]).toEqual([
    0,
    `${file}: in the format of RaftKV, revision 5, state at entry 5, 3 keys; not damaged`,
  ]);
  expect(output.json).toMatchObject({ content: { position: { index: 5, term: 2 }, keys: 3 }, damage: null });
  await Bun.write(file, bytes.subarray(0, -5));
  const cut = await runCommand(["inspect", file]);
  expect([cut.exitCode, cut.output.stdout]).toEqual([
    1,
    expect.stringMatching(/^damaged: .*backup: byte \d+: /),
  ]);
});

test("of a log file, the entries before any damage are printed as lines of JSON", async () => {
  await using directory = await temporaryDirectory();
  await writeCluster(directory.path);
  const log = join(directory.path, "server_0", logFileName(6));
  const { exitCode, stdout, stderr } = await raftkv(["inspect", log]);
  const lines = stdout.trimEnd().split("\n");
  expect([exitCode, stderr]).toEqual([0, ""]);
  expect(lines[1]).toBe(
    `{"index":7,"term":3,"command":{"kind":"put","key":"k7","value":"3vvvvvvv","request":null,"routed":null}}`,
  );
  const { size } = await stat(log);
  await flipBit(log, size - 5);
  const damaged = await raftkv(["inspect", log]);
  expect([damaged.exitCode, damaged.stderr]).toEqual([1, expect.stringContaining(`${log}: byte `)]);
  expect(damaged.stdout).toBe(`${lines.slice(0, -1).join("\n")}\n`);
  const entries: unknown = JSON.parse(`[${lines.slice(0, -1).join()}]`);
  const damage = damaged.stderr.replace("damaged: ", "").trimEnd();
  expect((await raftkv(["inspect", log, "--json"])).stdout).toBe(`${JSON.stringify({ entries, damage })}\n`);
});

test("P10: a missing path and a directory without a cluster are refused in one line", async () => {
  await using directory = await temporaryDirectory();
  expect(await failureLine(["inspect", join(directory.path, "missing")])).toContain("no such file");
  expect(await failureLine(["inspect", directory.path])).toContain("there are no files of a cluster here");
});

test.each([
  ["synced-end", '"bootId"'],
  ["state-copy.json", '"cluster-a"'],
])("the file %s is printed", async (name, text) => {
  await using directory = await temporaryDirectory();
  await writeInspectedServer(fs, directory.path);
  const printed = await raftkv(["inspect", join(directory.path, "server_1", name)]);
  expect(printed).toMatchObject({ exitCode: 0, stdout: expect.stringContaining(text) });
});

test.each([LAST_KNOWN_PEERS_FILE, EVENTS_FILE, METRIC_SERIES_FILE])(
  "a member's %s is printed, and is no damage",
  async (name) => {
    await using directory = await temporaryDirectory();
    await writeInspectedServer(fs, directory.path);
    const path = join(directory.path, "server_1", name);
    await Bun.write(path, encodeTextRecord('{"a":1}'));
    const { output } = await runCommand(["inspect", directory.path, "--json"]);
    expect(output.json).toMatchObject({ sound: true });
    expect(await raftkv(["inspect", path])).toEqual({ exitCode: 0, stdout: '{"a":1}\n', stderr: "" });
  },
);

test("a checkpoint that no state file names is called damaged only if it is", async () => {
  await using directory = await temporaryDirectory();
  await createServerStorage(fs, directory.path, IDENTITY, { hardState: term(1) });
  const member = await Member.start(fs, undefined, directory.path);
  await member.write(RAISE);
  await member.write({ kind: "put", key: "a", value: "1", ...NO_IDS });
  await member.checkpoint();
  const path = `${directory.path}/server_1/snapshot-2.jsonl`;
  const replaced = await readFile(path);
  await member.write({ kind: "put", key: "b", value: "2", ...NO_IDS });
  await member.checkpoint();
  await member.storage.close();
  await Bun.write(path, replaced);
  const advice = `no state file names it: inspect ${directory.path}`;
  expect(await failureLine(["inspect", path])).toEndWith(advice);
  await Bun.file(`${directory.path}/server_1.json`).delete();
  expect(await failureLine(["inspect", path])).toEndWith(advice);
  await flipBit(path, 30);
  expect((await runCommand(["inspect", path])).output.json).toMatchObject({
    content: null,
    damage: { code: "damaged" },
  });
});
