/** What is left of the old cluster when StartRaft fails. */
import { expect } from "bun:test";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { RaftKvError } from "../../../src/base/errors.ts";
import { readClusterRecord } from "../../../src/frontend/supervisor/cluster-record.ts";
import type { Supervisor } from "../../../src/frontend/supervisor/supervisor.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { CAN_MOUNT, SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { patiently, Supervised } from "./supervised.ts";
import { needs } from "../../needs.ts";
import { longTest } from "../../long-test.ts";

type Failure = "writeFile" | "rename" | "afterRename" | "removeFile";

/** The machine's file system, in which one kind of operation can fail. */
class FailingDisk extends OsFileSystem {
  failing: Failure | null = null;
  /** Limits the failure to the paths that end with this. */
  pathEnd = "";

  override async writeFile(path: string, data: Uint8Array): Promise<void> {
    this.#check("writeFile", path);
    return super.writeFile(path, data);
  }

  override async rename(from: string, to: string): Promise<void> {
    this.#check("rename", from);
    await super.rename(from, to);
    // Once: the disk recovers.
    if (this.failing !== "afterRename") return;
    this.failing = null;
    throw new RaftKvError("io", "the disk fails");
  }

  override async removeFile(path: string): Promise<void> {
    this.#check("removeFile", path);
    return super.removeFile(path);
  }

  #check(operation: Failure, path: string): void {
    if (this.failing === operation && path.endsWith(this.pathEnd))
      throw new RaftKvError("diskFull", "no space left on the disk");
  }
}

async function clusterOfTwo(supervised: Supervised, disk: FailingDisk): Promise<Supervisor> {
  const supervisor = await supervised.supervisor({}, disk);
  await supervisor.startRaft(2);
  return supervisor;
}

longTest("P6: StartRaft on a full disk fails before any server is stopped", async () => {
  await using supervised = await Supervised.create();
  const disk = new FailingDisk();
  const supervisor = await clusterOfTwo(supervised, disk);
  const [before, files] = [await supervised.pids(), await supervised.files()];
  disk.failing = "writeFile";
  await expect(supervisor.startRaft(3)).rejects.toMatchObject({
    code: "diskFull",
    message: "no space left on the disk",
  });
  expect(await supervised.pids()).toEqual(before);
  expect(await supervised.files()).toEqual(files);
  expect(supervised.cluster?.members).toHaveLength(2);
  expect(supervised.states.at(-1)).toEqual(supervised.cluster);
});

longTest("P6: StartRaft that fails after the old servers were stopped starts them again", async () => {
  await using supervised = await Supervised.create();
  const disk = new FailingDisk();
  const supervisor = await clusterOfTwo(supervised, disk);
  const { cluster } = supervised;
  disk.failing = "rename";
  await expect(supervisor.startRaft(3)).rejects.toMatchObject({
    code: "diskFull",
    message: "no space left on the disk",
  });
  expect(supervised.cluster).toEqual(cluster);
  await waitFor("the old servers", async () => (await supervised.pids()).size === 2);
  for (const id of [0, 1]) await supervisor.startServer(id, patiently());
  expect([...(await supervised.pids()).keys()]).toEqual([0, 1]);
});

longTest("StartRaft that cannot read the users and roles erases nothing", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await clusterOfTwo(supervised, new FailingDisk());
  const { cluster } = supervised;
  await Bun.write(join(supervised.stateDirectory, "users_1.jsonl"), "?");
  await expect(supervisor.startRaft(3)).rejects.toMatchObject({ code: "corruption" });
  expect(supervised.cluster).toEqual(cluster);
  for (const id of [0, 1]) await supervisor.startServer(id, patiently());
});

longTest("StartRaft that fails just after it has replaced the record restores the old one", async () => {
  await using supervised = await Supervised.create();
  const disk = new FailingDisk();
  const supervisor = await clusterOfTwo(supervised, disk);
  const record = await readClusterRecord(disk, supervised.stateDirectory);
  disk.failing = "afterRename";
  await expect(supervisor.startRaft(3)).rejects.toMatchObject({ code: "io" });
  expect(await readClusterRecord(disk, supervised.stateDirectory)).toEqual(record);
});

longTest(
  "P6: StartRaft that fails after it began to erase the old files says that the old cluster is gone",
  async () => {
    await using supervised = await Supervised.create();
    const disk = new FailingDisk();
    const supervisor = await clusterOfTwo(supervised, disk);
    disk.failing = "removeFile";
    await expect(supervisor.startRaft(3)).rejects.toMatchObject({
      code: "noCluster",
      message: "no space left on the disk; the old cluster was erased before: call StartRaft again",
    });
    expect(supervised.cluster).toBeNull();
    expect((await supervised.pids()).size).toBe(0);
  },
);

/** Resolves to the directories of replaced clusters. */
async function keptClusters(supervised: Supervised): Promise<readonly string[]> {
  return (await supervised.files()).filter((name) => name.startsWith("cluster.re"));
}

/** Adds a server whose file is unreadable, so that the cluster may have keys. */
async function addData({ stateDirectory }: Supervised): Promise<void> {
  await Bun.write(join(stateDirectory, "server_7.json"), "data");
}

longTest("StartRaft that fails for lack of space leaves nothing that counts as a kept cluster", async () => {
  await using supervised = await Supervised.create();
  const disk = new FailingDisk();
  const supervisor = await clusterOfTwo(supervised, disk);
  await addData(supervised);
  Object.assign(disk, { failing: "writeFile", pathEnd: "/cluster.json" });
  await expect(supervisor.startRaft(1)).rejects.toMatchObject({ code: "diskFull" });
  Object.assign(disk, { failing: "rename", pathEnd: "/server_0.json.tmp" });
  await expect(supervisor.startRaft(1)).rejects.toMatchObject({ code: "noCluster" });
  disk.failing = null;
  await supervisor.startRaft(1);
  expect(await keptClusters(supervised)).toHaveLength(1);
});

longTest.each(["the next call", "the next frontend"])(
  "a cluster that was half set aside is made whole by %s",
  async (who) => {
    await using supervised = await Supervised.create();
    const disk = new FailingDisk();
    const supervisor = await clusterOfTwo(supervised, disk);
    await addData(supervised);
    const record = await readClusterRecord(disk, supervised.stateDirectory);
    const files = (await supervised.files()).filter((name) => name !== "frontend.lock");
    Object.assign(disk, { failing: "rename", pathEnd: "/server_1" });
    await expect(supervisor.startRaft(1)).rejects.toMatchObject({ code: "noCluster" });
    disk.failing = null;
    if (who === "the next call") await supervisor.startRaft(1);
    else expect(await (await supervised.supervisor()).adoptExistingCluster()).toBeNull();
    const kept = await keptClusters(supervised);
    expect(kept).toHaveLength(1);
    const aside = join(supervised.stateDirectory, ...kept);
    expect((await readdir(aside)).toSorted()).toEqual(files);
    expect(await readClusterRecord(disk, aside)).toEqual(record);
  },
);

needs("the right to mount", CAN_MOUNT).longTest(
  "P6: a real disk that is full keeps its cluster",
  async () => {
    const supervised = await Supervised.create();
    const disk = await SmallDisk.create(supervised.stateDirectory, 1);
    try {
      const supervisor = await supervised.supervisor();
      await supervisor.startRaft(2);
      const before = await supervised.pids();
      disk.fill();
      await expect(supervisor.startRaft(3)).rejects.toMatchObject({ code: "diskFull" });
      expect(await supervised.pids()).toEqual(before);
      await disk.free();
      await supervisor.startRaft(3);
      expect((await supervised.pids()).size).toBe(3);
    } finally {
      await supervised.close(() => disk.unmount());
    }
  },
);
