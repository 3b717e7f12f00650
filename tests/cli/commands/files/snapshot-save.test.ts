import { expect, test } from "bun:test";
import { mkdir, readdir, symlink } from "node:fs/promises";
import { join } from "node:path";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { writeOutputFile } from "../../../../src/backup/output-file.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { snapshotBytes } from "../../../engine/storage/sample-snapshot.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { fakeCluster, leaderWith, snapshotReply } from "../../fake-cluster.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

const BYTES = await snapshotBytes();

longTest("S5: a saved snapshot is the leader's, byte for byte, and replaces an older file", async () => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  const file = join(directory.path, "backup");
  await Bun.write(file, "old");
  const { exitCode, output } = await runCommand(["snapshot", "save", file, "--address", cluster.address]);
  expect(exitCode).toBe(0);
  expect(output.stdout).toBe(`saved the state at entry 5 to ${file}, ${BYTES.length} bytes`);
  expect(output.json).toEqual({
    ok: true,
    file,
    index: 5,
    term: 2,
    bytes: BYTES.length,
    leaderId: 1,
    checksum: Bun.hash.crc32(BYTES).toString(16).padStart(8, "0"),
  });
  expect(Buffer.compare(await Bun.file(file).bytes(), BYTES)).toBe(0);
  expect(await readdir(directory.path)).toEqual(["backup"]);
});

longTest("a save waits for a leader, and asks the next one when the leader has just changed", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  let taken = 0;
  let asked = 0;
  await using cluster = await fakeCluster(
    {
      ...leaderWith(BYTES),
      TakeSnapshot: async () =>
        ++taken === 1 ? { code: "NOT_LEADER", error: "not the leader" } : snapshotReply(BYTES),
    },
    () => ++asked > 2,
  );
  const { exitCode } = await runCommand(["snapshot", "save", file, "--address", cluster.address]);
  expect([exitCode, taken]).toEqual([0, 2]);
});

longTest("without a leader, only a save with --consistency local replaces the file", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  const TakeSnapshot = async ({ withoutLeader = false }) =>
    withoutLeader ? snapshotReply(BYTES) : { code: "NOT_LEADER" as const };
  await using leaderless = await fakeCluster({ ...leaderWith(BYTES), TakeSnapshot }, () => false);
  const args = [file, "--timeout", "2", "--address", leaderless.address];
  await Bun.write(file, "newer");
  for (const failure of await Promise.all([
    failureLine(["snapshot", "save", ...args]),
    failureLine(["export", ...args]),
  ]))
    expect(failure).toMatch(/has no leader.*--consistency local/);
  expect([await readdir(directory.path), await Bun.file(file).text()]).toEqual([["backup"], "newer"]);
  const { exitCode, output } = await runCommand(["snapshot", "save", ...args, "--consistency", "local"]);
  expect([exitCode, output.json]).toMatchObject([0, { index: 5, leaderId: null, serverId: 1 }]);
  expect(output.stderr).toContain("no leader, so the file has what server 1 has applied");
  expect(Buffer.compare(await Bun.file(file).bytes(), BYTES)).toBe(0);
});

test("S5: a damaged or incomplete snapshot is not kept, and the old file stays", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  await Bun.write(file, "old");
  const damaged = Buffer.from(BYTES);
  damaged[150] = (damaged[150] ?? 0) ^ 1;
  for (const [leader, error] of [
    [{ ...leaderWith(damaged), TakeSnapshot: async () => snapshotReply(BYTES) }, "its checksum is wrong"],
    [{ ...leaderWith(BYTES), ReadSnapshot: async () => ({}) }, "it ends at byte 0"],
    [
      {
        ...leaderWith(BYTES),
        ReadSnapshot: async () => {
          throw new RaftKvError("failedPrecondition", "the snapshot is not open here");
        },
      },
      "the snapshot is not open here",
    ],
  ] as const) {
    await using cluster = await fakeCluster(leader);
    expect(await failureLine(["snapshot", "save", file, "--address", cluster.address])).toContain(error);
    expect(await Bun.file(file).text()).toBe("old");
    expect(await readdir(directory.path)).toEqual(["backup"]);
  }
});

test("a directory and a device are refused", async () => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  await mkdir(join(directory.path, "d"));
  await symlink("/dev/null", join(directory.path, "device"));
  for (const name of ["d", "device"]) {
    const args = ["snapshot", "save", join(directory.path, name), "--address", cluster.address];
    expect(await failureLine(args)).toContain("is not a regular file");
  }
  expect((await readdir(directory.path)).toSorted()).toEqual(["d", "device"]);
});

longTest("a snapshot goes through stdout and stdin, and leaves no file", async () => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  const options = { cwd: directory.path, env: { TMPDIR: directory.path } };
  const saving = spawnRaftkv(["snapshot", "save", "-", "--address", cluster.address], options);
  const stdin = await saving.stdout.bytes();
  expect(Buffer.compare(stdin, BYTES)).toBe(0);
  expect(await saving.stderr.text()).toBe(`saved the state at entry 5 to stdout, ${BYTES.length} bytes\n`);
  expect((await raftkv(["snapshot", "restore", "-", "state"], { ...options, stdin })).exitCode).toBe(0);
  expect(await readdir(directory.path)).toEqual(["state"]);
});

test.each(["snapshot save", "export"])("%s keeps a much larger file that it replaces", async (command) => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  const file = join(directory.path, "backup");
  const old = "x".repeat(10 * BYTES.length);
  await Bun.write(file, old);
  const args = [...command.split(" "), file, "--address", cluster.address];
  expect((await runCommand(args)).output.stderr).toEndWith(`the old one is kept as ${file}.previous`);
  expect((await runCommand(args)).output.stderr).toBeNull();
  expect(await Bun.file(`${file}.previous`).text()).toBe(old);
});

longTest("a backup does not replace a file of a server", async () => {
  await using directory = await temporaryDirectory();
  await using cluster = await fakeCluster(leaderWith(BYTES));
  const names = [
    "server_0.json",
    "cluster.json",
    "server_0/lock",
    "server_0/snapshot-5.jsonl",
    "member/snap/db",
  ];
  for (const file of names.map((name) => join(directory.path, name))) {
    await Bun.write(file, "data");
    expect(await failureLine(["export", file, "--address", cluster.address])).toContain(
      "is a file of a server",
    );
    expect(await Bun.file(file).text()).toBe("data");
  }
});

async function* endlessChunks(): AsyncGenerator<string> {
  for (;;) yield "x".repeat(100);
}

test("P6: a full disk leaves the old file and no other", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await fs.makeDirectory("backups");
  await fs.writeFile("backups/file", Buffer.from("old"));
  disk.capacityBytes = 300;
  await expect(writeOutputFile(fs, "backups/file", endlessChunks())).rejects.toMatchObject({
    code: "diskFull",
  });
  expect(await fs.listDirectory("backups")).toEqual(["file"]);
  expect(await fs.readFile("backups/file")).toEqual(Buffer.from("old"));
});

longTest("Ctrl-C ends a save with exit code 130 and leaves no file", async () => {
  await using directory = await temporaryDirectory();
  const reading = Promise.withResolvers<void>();
  await using cluster = await fakeCluster({
    ...leaderWith(BYTES),
    async ReadSnapshot({ offset }) {
      reading.resolve();
      await Bun.sleep(100);
      return { data: BYTES.subarray(offset, offset + 1) };
    },
  });
  const child = spawnRaftkv(["snapshot", "save", "backup", "--address", cluster.address], {
    cwd: directory.path,
  });
  await reading.promise;
  child.kill("SIGINT");
  expect(await child.exited).toBe(130);
  expect(await child.stderr.text()).toBe("raftkv: interrupted\n");
  expect(await readdir(directory.path)).toEqual([]);
});
