import { expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { restoreClusterFiles } from "../../../../src/cli/commands/files/restore.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { MemoryDisk, type FileFaultChooser } from "../../../../src/sim/world/memory-file-system.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { loadLatestUsers } from "../../../../src/engine/storage/users-file.ts";
import { readClusterRecord } from "../../../../src/frontend/supervisor/cluster-record.ts";
import { FrontendLock } from "../../../../src/frontend/supervisor/frontend-lock.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { authCommand } from "../../../engine/kv/auth/auth-arbitrary.ts";
import { SPREAD } from "../../../engine/storage/sample-log.ts";
import {
  HEADER,
  sampleMachine,
  snapshotBytes,
  writeSnapshot,
} from "../../../engine/storage/sample-snapshot.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import { NO_INHERITED_ETCD_IDS } from "../../../../src/engine/storage/member-ids.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { longTest } from "../../../long-test.ts";

const BYTES = await snapshotBytes();
const MEMBERS = initialConfiguration([0, 1, 2]);

longTest(
  "S5: each restored server starts with the data and the known requests, in a new cluster",
  async () => {
    await using directory = await temporaryDirectory();
    const file = join(directory.path, "backup");
    const stateDir = join(directory.path, "new");
    await Bun.write(file, await snapshotBytes(sampleMachine(), { ...HEADER, configuration: SPREAD }));
    const { exitCode, output } = await runCommand(["snapshot", "restore", file, `${stateDir}/`]);
    expect(exitCode).toBe(0);
    const expected = sampleMachine();
    expected.store.jumpToRevision((output.json as { revision: number }).revision);
    expect(output.stdout).toContain(`created a cluster of 3 with 3 keys in ${stateDir}`);
    expect(output.json).toMatchObject({ ok: true, servers: 3, index: 5, term: 2, keys: 3 });

    const fs = new OsFileSystem();
    const record = await readClusterRecord(fs, stateDir);
    expect(record).toMatchObject({ state: "started", members: MEMBERS });
    expect(record?.clusterId).not.toBe("cluster-a");
    for (const serverId of [0, 1, 2]) {
      const { storage, recovered } = await openServerStorage(fs, stateDir, serverId);
      await storage.close();
      expect(recovered.identity).toEqual({
        clusterId: record?.clusterId ?? "",
        serverId,
        members: MEMBERS,
        longIds: NO_INHERITED_ETCD_IDS,
        firstVersion: MIN_SERVING_CLUSTER_VERSION,
      });
      expect(recovered.snapshot?.configuration).toEqual(MEMBERS);
      expect(recovered.hardState).toMatchObject({ currentTerm: 2, votedFor: null });
      expect(recovered.log).toEqual({ base: { index: 5, term: 2 }, entries: [] });
      expect(recovered.descriptionsOfRepairs).toEqual([]);
      const machine = new KvStateMachine();
      if (recovered.snapshot !== null) machine.restore(recovered.snapshot.state);
      // All but the last part, which has the cluster version.
      expect(stateDigest(machine).split("-").slice(0, -1)).toEqual(
        stateDigest(expected).split("-").slice(0, -1),
      );
    }
    expect((await runCommand(["inspect", stateDir])).exitCode).toBe(0);
  },
);

test("the frontend knows the users and roles of a restored cluster before any server runs", async () => {
  const { fs } = await diskWith(() => null);
  await restoreClusterFiles(fs, "/backup", "/restored", 3);
  expect([...(await loadLatestUsers(fs, "/restored")).users.keys()]).toEqual(["ann"]);
});

test("--servers sets the size of the new cluster", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  const stateDir = join(directory.path, "new");
  await Bun.write(file, BYTES);
  expect((await runCommand(["snapshot", "restore", file, stateDir, "--servers", "1"])).exitCode).toBe(0);
  expect(await readClusterRecord(new OsFileSystem(), stateDir)).toMatchObject({ members: [{ id: 0 }] });
});

test("P7: a damaged, missing or other file is refused in one line, and nothing is created", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  const flipped = Buffer.from(BYTES);
  flipped[200] = (flipped[200] ?? 0) ^ 4;
  for (const bytes of [Buffer.of(), BYTES.subarray(0, -30), flipped, Buffer.from("PK\u0003\u0004")]) {
    await Bun.write(file, bytes);
    const line = await failureLine(["snapshot", "restore", file, join(directory.path, "new")]);
    expect(line).toStartWith(`${file}: `);
  }
  const missing = join(directory.path, "missing");
  expect(await failureLine(["snapshot", "restore", missing, "new"])).toContain("there is no such file");
  expect(await readdir(directory.path)).toEqual(["backup"]);
});

test("P10: a state directory that is not empty is refused, and stays as it is", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  await Bun.write(file, BYTES);
  const line = await failureLine(["snapshot", "restore", file, directory.path]);
  expect(line).toBe(`${directory.path} is not empty: it has backup. Choose another directory`);
  expect(await readdir(directory.path)).toEqual(["backup"]);
});

test("F1: a state directory in which a frontend is running is refused", async () => {
  await using directory = await temporaryDirectory();
  const file = join(directory.path, "backup");
  const stateDir = join(directory.path, "state");
  await Bun.write(file, BYTES);
  const lock = new FrontendLock(new OsFileSystem(), stateDir);
  await lock.take();
  const line = await failureLine(["snapshot", "restore", file, stateDir]);
  await lock.release();
  expect(line).toContain("frontend");
  expect(await readdir(stateDir)).toEqual(["frontend.lock"]);
});

/** Returns a disk with a snapshot at /backup, which has the user ann, and its file system with the planned faults. */
async function diskWith(plan: FileFaultChooser) {
  const disk = new MemoryDisk();
  const machine = sampleMachine();
  machine.apply(6, authCommand({ kind: "addUser", user: "ann", passwordHash: "h" }));
  await writeSnapshot(disk.mount(), "/backup", machine, { ...HEADER, position: { index: 6, term: 2 } });
  return { disk, fs: disk.mount(plan) };
}

longTest.each([
  ["nothing", false],
  ["everything", true],
])(
  "P1: a restore that is killed at any moment leaves no cluster or a complete one, if %s survives that was not synced",
  async (_, isKept) => {
    const { fs: counting } = await diskWith(() => null);
    await restoreClusterFiles(counting, "/backup", "/x/restored", 3);
    const outcomes = new Set<string>();
    for (let at = 0; at <= counting.operationCount; at++) {
      // From this operation on every one fails, so nothing is cleaned up.
      const { disk, fs } = await diskWith(({ sequenceNumber }) =>
        sequenceNumber < at ? null : { kind: "refuse", message: "EIO" },
      );
      await restoreClusterFiles(fs, "/backup", "/x/restored", 3).catch((error: unknown) => {
        if (!(error instanceof RaftKvError)) throw error;
      });
      disk.crash(() => isKept);
      const after = disk.mount();
      const record = await readClusterRecord(after, "/x/restored");
      outcomes.add(record?.state ?? "none");
      if (record?.state !== "started") continue;
      for (const id of [0, 1, 2]) {
        const { storage, recovered } = await openServerStorage(after, "/x/restored", id);
        await storage.close();
        expect(recovered.snapshot?.state.store.keyCount).toBe(3);
      }
    }
    expect([...outcomes].toSorted()).toEqual(["none", "started", "starting"]);
  },
);

longTest("P5: a restore in which one operation fails removes what it has created", async () => {
  const { fs: counting } = await diskWith(() => null);
  await restoreClusterFiles(counting, "/backup", "/restored", 3);
  // The last operation closes the backup.
  for (let at = 0; at < counting.operationCount - 1; at++) {
    const { fs } = await diskWith(({ sequenceNumber }) =>
      sequenceNumber === at ? { kind: "refuse", message: "EIO" } : null,
    );
    await expect(restoreClusterFiles(fs, "/backup", "/restored", 3)).rejects.toMatchObject({ code: "io" });
    const left = (await fs.listDirectory("/restored")) ?? [];
    expect(left.filter((name) => name !== "frontend.lock")).toEqual([]);
  }
});

test("P6: a restore that fills the disk frees it again", async () => {
  const { disk, fs } = await diskWith(() => null);
  disk.capacityBytes = disk.usedBytes + 2000;
  await expect(restoreClusterFiles(fs, "/backup", "/restored", 3)).rejects.toMatchObject({
    code: "diskFull",
  });
  expect(await fs.listDirectory("/restored")).toBeNull();
});
