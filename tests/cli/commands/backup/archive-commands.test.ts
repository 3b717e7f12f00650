import { expect, test } from "bun:test";
import { readdir, rename, rm, truncate } from "node:fs/promises";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import { openObjectStore } from "../../../../src/backup/objects/open-store.ts";
import {
  archiveAccessFromFlags,
  ARCHIVE_OPTIONS,
  type ArchiveFlagValues,
} from "../../../../src/cli/shared/archive/archive-options.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { put, tenPuts } from "../../../backup/archive/sample-archive.ts";
import { entriesOf } from "../../../engine/kv/machines.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";

const fs = new OsFileSystem();

async function sample() {
  const directory = await temporaryDirectory();
  const archive = `${directory.path}/archive`;
  const defaults = Object.entries(ARCHIVE_OPTIONS).map(([name, each]) => [
    name,
    each.read(each.default, name),
  ]);
  const access = archiveAccessFromFlags(Object.fromEntries(defaults) as ArchiveFlagValues);
  return { ...directory, archive, ...(await tenPuts(await openObjectStore(fs, archive, access, "write"))) };
}

test("backup status shows what can be restored, and a gap", async () => {
  await using made = await sample();
  const { archive, logs } = made;
  const whole = await runCommand(["backup", "status", archive]);
  expect(whole.output.stdout).toContain(
    "2026-03-01T14:00:01.000Z (revision 2) to 2026-03-01T14:00:10.000Z (revision 11)",
  );
  expect(whole.output.json).toMatchObject({
    ok: true,
    clusters: [{ clusterId: "one", gaps: [], bases: 2, logObjects: 3 }],
  });
  await rm(`${archive}/${logs[1]}`);
  const { output } = await runCommand(["backup", "status", archive]);
  expect(output.stdout).toMatch(
    /restorable .*revision 5\)\n +GAP .*entries 5 to 7\n +restorable .*revision 8/,
  );
  expect(output.json).toMatchObject({
    clusters: [{ gaps: [{ after: { revision: 5 }, before: { revision: 8 } }] }],
  });
  expect(await failureLine(["backup", "status", made.path])).toContain("is not an archive");
});

test("backup verify compares hashes, and finds damage that a restore of the latest state would not meet", async () => {
  await using made = await sample();
  const { archive, cluster, logs } = made;
  const verify = () => runCommand(["backup", "verify", archive]);
  const sound = { ok: true, matchingHashes: 2, lastMatch: { revision: 11 }, restored: { keys: 10 } };
  expect(await verify()).toMatchObject({ exitCode: 0, output: { json: { clusters: [sound] } } });
  await cluster.write(put("k", "v")).log(11);
  await cluster.hash("0123");
  const overlapped = await cluster.log(3, 3);
  for (const name of [logs[1], overlapped]) await truncate(`${archive}/${name}`, 90);
  const { exitCode, output } = await verify();
  expect(exitCode).toBe(1);
  for (const text of [
    `${logs[1]} is truncated`,
    `${overlapped} is truncated`,
    "has 0123",
    "after 2026-03-01T14:00:04.000Z",
  ])
    expect(output.stdout).toContain(text);
});

test("B2: snapshot restore creates a cluster from a time of an archive, with a bump", async () => {
  await using made = await sample();
  const directory = `${made.path}/state`;
  const args = [
    "snapshot",
    "restore",
    made.archive,
    directory,
    "--servers=1",
    "--bump-revision=100",
    "--mark-compacted",
  ];
  expect(await failureLine([...args, "--at", "2999-01-01T00:00:00Z"])).toContain("in the future");
  expect(await failureLine([...args, "--at", "12"])).toContain("revision 12 cannot be restored");
  expect(await readdir(made.path)).toEqual(["archive"]);
  const { output } = await runCommand([...args, "--at", "2026-03-01T15:00:02.5+01:00"]);
  expect(output.json).toMatchObject({ keys: 2, revision: 103, archived: { clusterId: "one", revision: 3 } });
  const { storage, recovered } = await openServerStorage(fs, directory, 0);
  const state = recovered.snapshot?.state;
  expect(state && [entriesOf(state), state.store.compactedRevision]).toEqual([
    [
      ["k1", "v1"],
      ["k2", "v2"],
    ],
    103,
  ]);
  expect(recovered.identity.clusterId).not.toBe("one");
  await storage.close();
});

test("snapshot save --from writes a revision in etcd's format, and --at is refused for a file", async () => {
  await using made = await sample();
  const file = `${made.path}/snapshot.db`;
  expect((await runCommand(["snapshot", "save", file, "--from", made.archive, "--at", "4"])).exitCode).toBe(
    0,
  );
  await using backup = await readBackupFile(fs, file);
  expect([backup.hasEtcdFormat, backup.state.store.revision, entriesOf(backup.state).length]).toEqual([
    true,
    4,
    3,
  ]);
  expect(await failureLine(["snapshot", "restore", file, `${made.path}/state`, "--at", "4"])).toContain(
    "is a snapshot file",
  );
  expect(await failureLine(["snapshot", "save", file, "--at", "4"])).toBe("--at needs --from ARCHIVE");
});

test.each([[["backup", "run", "archive"]], [["--start", "1", "--backup-to", "archive"]]])(
  "%j refuses --keep without a unit, which would keep seconds where days are meant",
  async (args) => {
    expect(await failureLine([...args, "--keep", "30", "--archive-key", "missing.key"])).toContain(
      '--keep must be a time with a unit, such as 12h or 7d, not "30"',
    );
  },
);

test("a file or the folder of one cluster is refused with the way to the archive", async () => {
  await using made = await sample();
  expect(await failureLine(["backup", "status", `${made.archive}/${made.logs[0]}`])).toEndWith(
    "is not an archive: it is a file, and an archive is a directory or s3://BUCKET/PREFIX",
  );
  const folder = `${made.archive}/5d0c6f0e-8a41-4c57-9a53-0b1f6f3c2a77`;
  await rename(`${made.archive}/one`, folder);
  expect(await failureLine(["backup", "status", folder])).toEndWith(
    `If it is the folder of one cluster, give ${made.archive}`,
  );
});

test("a restore takes a time that the clocks show twice for a wrong flag", async () => {
  const at = "--at=2025-10-26 02:30 Europe/Berlin";
  const { exitCode, output } = await runCommand(["snapshot", "restore", "archive", "raft_state", at]);
  expect([exitCode, output.stderr]).toEqual([2, expect.stringContaining("is ambiguous")]);
});
