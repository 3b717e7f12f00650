import { expect, test } from "bun:test";
import { mkdir, readdir, stat, writeFile } from "node:fs/promises";
import type { RestoreSource } from "../../../src/backup/restore-source.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { restoredBeginning } from "../../../src/engine/storage/recovery/restored-state.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { openBackup, sameStateAdvice } from "../../../src/server/start/restoring.ts";
import { memoryArchive, put, tenPuts } from "../../backup/archive/sample-archive.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { entriesOf } from "../../engine/kv/machines.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";

const fs = new OsFileSystem();

function open(
  store: ObjectStore,
  stateDirectory: string,
  revision: number | null,
  stop = new AbortController().signal,
): Promise<RestoreSource> {
  const point = revision === null ? null : ({ kind: "revision", revision } as const);
  return openBackup(
    { fs, id: 0, stateDirectory },
    { open: async () => store, clusterId: null, point },
    0,
    stop,
  );
}

test("a member takes over the values of a base without a copy, and removes what a killed restore has left", async () => {
  await using directory = await temporaryDirectory();
  const [{ store }, { path }] = [memoryArchive(), directory];
  const { cluster } = await tenPuts(store);
  await mkdir(`${path}/restoring_0`);
  await writeFile(`${path}/restoring_0/left.tmp`, "");
  {
    await using backup = await open(store, path, null);
    const names = await readdir(`${path}/restoring_0`);
    expect(names).toHaveLength(1);
    const { ino } = await stat(`${path}/restoring_0/${names[0]}`);
    const identity = { clusterId: "new", serverId: 0, members: [{ id: 0, address: "", voter: true }] };
    await createServerStorage(fs, path, identity, restoredBeginning(backup, identity));
    expect((await stat(`${path}/server_0/segment-00000001.values`)).ino).toBe(ino);
  }
  await expect(open(store, path, null, AbortSignal.abort())).rejects.toThrow("stopping");
  expect((await readdir(path)).toSorted()).toEqual(["server_0", "server_0.json"]);
  const { storage, recovered } = await openServerStorage(fs, path, 0);
  expect(recovered.snapshot && entriesOf(recovered.snapshot.state)).toEqual(entriesOf(cluster.machine));
  await storage.close();
});

test("B2: members that read a growing archive are told the --at that gives them one state", async () => {
  await using directory = await temporaryDirectory();
  const { store } = memoryArchive();
  const { cluster } = await tenPuts(store);
  const read = async (revision: number | null): Promise<RestoreSource> => {
    await using backup = await open(store, directory.path, revision);
    return backup;
  };
  const [first, firstAt] = [await read(null), await read(11)];
  await cluster.write(put("late", "v")).log(11);
  await cluster.base();
  expect(sameStateAdvice(first, (await read(null)).name)).toEndWith("start all of them with --at 11");
  expect(sameStateAdvice(firstAt, (await read(11)).name)).toBe("");
});
