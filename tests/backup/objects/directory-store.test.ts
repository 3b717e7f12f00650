import { expect, spyOn, test } from "bun:test";
import { mkdir, readdir, realpath, rename, rm, stat, symlink, utimes } from "node:fs/promises";
import { hostname } from "node:os";
import { DirectoryStore } from "../../../src/backup/objects/directory-store.ts";
import { contentToBuffer } from "../../../src/backup/objects/object-store.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { checkStoreContract } from "./store-contract.ts";

const VALUE = Buffer.from("value");

test("a directory is an ObjectStore with private files, and keeps no drafts or empty directories", async () => {
  await using directory = await temporaryDirectory();
  const root = `${directory.path}/new/archive`;
  await checkStoreContract(new DirectoryStore(new OsFileSystem(), root), 2_500_000);
  const names = (await readdir(root, { recursive: true })).toSorted();
  expect(names).toEqual([".drafts", "a", "a/log", "a/log/2"]);
  for (const name of [".", ...names]) expect((await stat(`${root}/${name}`)).mode & 0o077).toBe(0);
});

test("a put syncs every directory that has gained a name", async () => {
  await using directory = await temporaryDirectory();
  const fs = new OsFileSystem();
  const sync = spyOn(fs, "syncDirectory");
  await new DirectoryStore(fs, `${directory.path}/root`).put("a/log/1", VALUE);
  const synced = new Set(sync.mock.calls.map(([path]) => path.slice(directory.path.length)));
  expect(synced).toEqual(new Set(["", "/root", "/root/a", "/root/a/log"]));
});

test("a writer removes the drafts of dead writers, and leaves those of living ones", async () => {
  await using directory = await temporaryDirectory();
  const living = ["elsewhere-1-new", `${hostname()}-${process.ppid}-a`];
  const dead = ["elsewhere-1-old", `${hostname()}-${2 ** 30}-a`, `${hostname()}-${process.pid}-a`];
  for (const name of [...living, ...dead]) await Bun.write(`${directory.path}/.drafts/${name}`, "half");
  await utimes(`${directory.path}/.drafts/elsewhere-1-old`, 0, 0);
  const store = new DirectoryStore(new OsFileSystem(), directory.path);
  expect(await store.list("")).toEqual([]);
  await store.put("a", VALUE);
  expect((await readdir(`${directory.path}/.drafts`)).toSorted()).toEqual(living.toSorted());
});

test("a put to a full disk frees its space, and a later one succeeds", async () => {
  await using directory = await temporaryDirectory();
  const fs = new OsFileSystem();
  const openAppend = fs.openAppend.bind(fs);
  spyOn(fs, "openAppend").mockImplementationOnce(async (path) => {
    const file = await openAppend(path);
    spyOn(file, "append").mockRejectedValue(new RaftKvError("diskFull", "no space left"));
    return file;
  });
  const store = new DirectoryStore(fs, directory.path);
  await expect(store.put("a", VALUE)).rejects.toMatchObject({ code: "diskFull" });
  expect(await readdir(directory.path, { recursive: true })).toEqual([".drafts"]);
  await store.put("a", VALUE);
  expect(await store.list("")).toMatchObject([{ name: "a", size: 5 }]);
});

test.each(["", "/archive"])(
  "every call fails while the volume of mnt%s is unmounted, and only then",
  async (below) => {
    await using directory = await temporaryDirectory();
    const point = `${await realpath(directory.path)}/mnt`;
    let isMounted = false;
    const toggleMount = async (): Promise<void> => {
      await rename(point, `${point}.${isMounted}`);
      isMounted = !isMounted;
      await rename(`${point}.${isMounted}`, point);
    };
    for (const path of [point, `${point}.true`]) await mkdir(path);
    const store = new DirectoryStore(new OsFileSystem(), point + below, async () =>
      isMounted ? [point] : [],
    );
    expect(await store.list("")).toEqual([]);
    await toggleMount();
    await expect(store.put("a/1", VALUE)).rejects.toThrow("a volume was mounted");
    store.acknowledgeVolumeChange();
    await store.put("a/1", VALUE);
    async function* unmounting(): AsyncGenerator<Uint8Array> {
      yield VALUE;
      await toggleMount();
    }
    const message = `the volume at ${point} is no longer mounted`;
    await expect(store.put("a/2", unmounting())).rejects.toThrow(message);
    await expect(store.put("a/2", VALUE)).rejects.toThrow(message);
    await expect(store.list("")).rejects.toThrow(message);
    await expect(store.delete("a/1")).rejects.toThrow(message);
    await expect(contentToBuffer(store.get("a/1"))).rejects.toThrow(message);
    expect(await readdir(point)).toEqual([]);
    await toggleMount();
    expect(await store.list("")).toMatchObject([{ name: "a/1" }]);
    store.acknowledgeVolumeChange();
    await rm(point + below, { recursive: true });
    await store.put("a/3", VALUE);
    expect(await store.list("")).toMatchObject([{ name: "a/3" }]);
  },
);

test("nothing is written to another directory that a link leads to, before that is accepted", async () => {
  await using directory = await temporaryDirectory();
  const link = `${directory.path}/archive`;
  for (const suffix of [".1", ".2"]) await mkdir(link + suffix);
  await symlink(`${link}.1`, link);
  const store = new DirectoryStore(new OsFileSystem(), link);
  await store.put("a/1", VALUE);
  await rm(link);
  await symlink(`${link}.2`, link);
  await symlink("loop", `${link}/loop`);
  expect(await store.list("")).toEqual([]);
  const handle = store.newHandle();
  handle.acknowledgeVolumeChange();
  await handle.put("b/1", VALUE);
  await expect(store.put("a/2", VALUE)).rejects.toThrow("a volume was mounted");
  await symlink("unmounted", `${link}/5d0c6f0e-8a41-4c57-9a53-0b1f6f3c2a77`);
  await expect(store.list("")).rejects.toThrow("a history that is missing");
});
