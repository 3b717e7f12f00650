import { entriesOf } from "../../../engine/kv/machines.ts";
import { expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { formatLine } from "../../../../src/backup/json-lines.ts";
import { sampleMachine, snapshotBytes } from "../../../engine/storage/sample-snapshot.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { fakeCluster, leaderWith } from "../../fake-cluster.ts";
import { raftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

const BYTES = await snapshotBytes();
const LINES = Array.from(entriesOf(sampleMachine()), ([key, value]) =>
  formatLine({ key, value, ttl: null }),
).join("");

test("I1, S5: an export has every key and value of the leader's snapshot", async () => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  const file = join(directory.path, "data.jsonl");
  const { exitCode, output } = await runCommand(["export", file, "--address", cluster.address]);
  expect([exitCode, output.stdout]).toEqual([0, `exported the state at entry 5 to ${file}`]);
  expect(output.json).toEqual({ ok: true, file, index: 5, entries: 3, leaderId: 1 });
  expect(await Bun.file(file).text()).toBe(LINES);
  expect(await readdir(directory.path)).toEqual(["data.jsonl"]);
});

longTest("an export to stdout prints only lines there, and its summary on stderr", async () => {
  await using cluster = await fakeCluster(leaderWith(BYTES, 64 * 1024));
  const { exitCode, stdout, stderr } = await raftkv(["export", "-", "--address", cluster.address]);
  expect([exitCode, stdout, stderr]).toEqual([0, LINES, "exported the state at entry 5\n"]);
  const json = await raftkv(["export", "-", "--json", "--address", cluster.address]);
  expect([json.stdout, json.stderr]).toEqual([LINES, ""]);
});

test("S5: a damaged snapshot is not exported, and the old file stays", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "data.jsonl");
  await Bun.write(file, "old");
  const damaged = Buffer.from(BYTES);
  damaged[150] = (damaged[150] ?? 0) ^ 1;
  await using cluster = await fakeCluster(leaderWith(damaged));
  expect(await failureLine(["export", file, "--address", cluster.address])).toContain("damaged");
  expect(await Bun.file(file).text()).toBe("old");
  expect(await readdir(directory.path)).toEqual(["data.jsonl"]);
});
