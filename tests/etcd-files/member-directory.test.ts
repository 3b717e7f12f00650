import { expect, test } from "bun:test";
import { needsConversion } from "../../src/etcd-files/conversion-files.ts";
import {
  moveDataFilesToMatchPlaceholder,
  markPlaceholderDbNeeded,
  writePlaceholderDb,
} from "../../src/etcd-files/member-directory.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { createServerStorage, openServerStorage } from "../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { longTest } from "../long-test.ts";
import { etcdDisk } from "./recorded.ts";

const NO_MOVES = { directoryOfSetAsideFiles: null, originOfRestoredFiles: null };

function create(fs: FileSystem, clusterId: string): Promise<void> {
  return createServerStorage(fs, "/d", { clusterId, serverId: 0, members: [] });
}

async function createWithPlaceholderDb(fs: FileSystem, id: string): Promise<FileSystem> {
  await create(fs, id);
  await markPlaceholderDbNeeded(fs, "/d");
  await writePlaceholderDb(fs, "/d", id);
  return fs;
}

async function clusterIn(fs: FileSystem, directory: string): Promise<string> {
  const { storage, recovered } = await openServerStorage(fs, directory, 0);
  await storage.close();
  return recovered.identity.clusterId;
}

test("files that have no member/ yet are not set aside for that", async () => {
  const fs = new MemoryDisk().mount();
  await create(fs, "a");
  await markPlaceholderDbNeeded(fs, "/d");
  expect(await moveDataFilesToMatchPlaceholder(fs, "/d", "x")).toEqual(NO_MOVES);
  expect(await fs.listDirectory("/d")).toEqual(["raftkv-id", "server_0", "server_0.json"]);
});

test("files of 08cada9 get a stand-in only in a member/ that the operator has made", async () => {
  const fs = new MemoryDisk().mount();
  await create(fs, "a");
  await writePlaceholderDb(fs, "/d", "a");
  expect(await moveDataFilesToMatchPlaceholder(fs, "/d", "x")).toEqual(NO_MOVES);
  expect(await fs.listDirectory("/d")).toEqual(["server_0", "server_0.json"]);
  await fs.makeDirectory("/d/member");
  expect(await needsConversion(fs, "/d")).toBe(false);
  await writePlaceholderDb(fs, "/d", "a");
  expect(fs.exists("/d/member/snap/db")).toBe(true);
});

test("the files stay while member/ does, and are set aside when it is emptied", async () => {
  const fs = await createWithPlaceholderDb(new MemoryDisk().mount(), "a");
  expect([await moveDataFilesToMatchPlaceholder(fs, "/d", "x"), await needsConversion(fs, "/d")]).toEqual([
    NO_MOVES,
    false,
  ]);
  await fs.removeFile("/d/member/snap/db");
  const { storage } = await openServerStorage(fs, "/d", 0);
  await expect(moveDataFilesToMatchPlaceholder(fs, "/d", "x")).rejects.toThrow(
    "another process has locked it",
  );
  await storage.close();
  await moveDataFilesToMatchPlaceholder(fs, "/d", "x");
  expect(await fs.listDirectory("/d")).toEqual(["member", "raftkv-set-aside-a"]);
  expect(await needsConversion(fs, "/d")).toBe(false);
  expect(await clusterIn(fs, "/d/raftkv-set-aside-a")).toBe("a");
});

test("files of etcd in the place of member/ are converted", async () => {
  const fs = await createWithPlaceholderDb((await etcdDisk("3.7.4", "/restored")).mount(), "a");
  await fs.rename("/d/member", "/old");
  await fs.rename("/restored/member", "/d/member");
  expect(await moveDataFilesToMatchPlaceholder(fs, "/d", "x")).toMatchObject({
    directoryOfSetAsideFiles: "/d/raftkv-set-aside-a",
  });
  expect(await needsConversion(fs, "/d")).toBe(true);
});

test("a member that has rejoined does not get its older files back", async () => {
  const fs = await createWithPlaceholderDb(new MemoryDisk().mount(), "a");
  await fs.rename("/d/member", "/old");
  await moveDataFilesToMatchPlaceholder(fs, "/d", "x");
  await create(fs, "a");
  await markPlaceholderDbNeeded(fs, "/d");
  await writePlaceholderDb(fs, "/d", "b");
  await fs.rename("/d/member", "/new");
  await fs.rename("/old", "/d/member");
  await expect(moveDataFilesToMatchPlaceholder(fs, "/d", "x")).rejects.toThrow("writes could be lost");
  expect([await clusterIn(fs, "/d"), await clusterIn(fs, "/d/raftkv-set-aside-a")]).toEqual(["a", "a"]);
});

test("a start that needs the data does not set it aside", async () => {
  const fs = await createWithPlaceholderDb(new MemoryDisk().mount(), "a");
  await fs.rename("/d/member", "/old");
  await expect(moveDataFilesToMatchPlaceholder(fs, "/d", "x", true)).rejects.toThrow(
    'delete "member" and "raftkv-id"',
  );
  await fs.removeFile("/d/raftkv-id");
  expect([await moveDataFilesToMatchPlaceholder(fs, "/d", "x", true), await clusterIn(fs, "/d")]).toEqual([
    NO_MOVES,
    "a",
  ]);
});

test("a copy of member/ alone is refused, and so is a damaged one", async () => {
  const fs = await createWithPlaceholderDb(new MemoryDisk().mount(), "a");
  await fs.makeDirectory("/e");
  await fs.rename("/d/member", "/e/member");
  await expect(moveDataFilesToMatchPlaceholder(fs, "/e", "x")).rejects.toThrow("has no data itself");
  await fs.rename("/e/member", "/d/member");
  for (const size of [0, 1024]) {
    await fs.writeFile("/d/member/snap/db", new Uint8Array(size));
    await expect(moveDataFilesToMatchPlaceholder(fs, "/d", "x")).rejects.toThrow("is damaged");
  }
  expect(await clusterIn(fs, "/d")).toBe("a");
});

longTest.each([
  ["the process dies", true],
  ["the power fails", false],
])("O3 an old member/ brings its files back, whenever %s", async (_, keepsUnsynced) => {
  for (let step = 0, isDone = false; !isDone; step++) {
    const disk = new MemoryDisk();
    const first = await createWithPlaceholderDb(disk.mount(), "a");
    await first.rename("/d/member", "/old");
    await moveDataFilesToMatchPlaceholder(first, "/d", "x");
    await createWithPlaceholderDb(first, "b");
    await first.rename("/d/member", "/new");
    await first.rename("/old", "/d/member");
    disk.crash(() => true);
    const dying = disk.mount(({ sequenceNumber }) =>
      sequenceNumber === step ? { kind: "die", when: "after" } : null,
    );
    isDone = (await moveDataFilesToMatchPlaceholder(dying, "/d", "x").catch(() => null)) !== null;
    disk.crash(() => keepsUnsynced);
    const fs = disk.mount();
    await moveDataFilesToMatchPlaceholder(fs, "/d", "y");
    expect(await moveDataFilesToMatchPlaceholder(fs, "/d", "z")).toEqual(NO_MOVES);
    expect([await clusterIn(fs, "/d"), await clusterIn(fs, "/d/raftkv-set-aside-b")]).toEqual(["a", "b"]);
  }
});
