import { expect, test, spyOn } from "bun:test";
import { mkdir, readdir, stat, writeFile } from "node:fs/promises";
import type { RestoreSource } from "../../../../src/backup/restore-source.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { restoredInitialState } from "../../../../src/engine/storage/recovery/restored-state.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import {
  openBackup,
  restorePointMismatchAdvice,
  reportRestoredBackup,
} from "../../../../src/server/lifecycle/steps/restoring.ts";
import { memoryArchive, put, tenPuts, alter } from "../../../backup/archive/sample-archive.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { entriesOf } from "../../../engine/kv/machines.ts";
import type { ObjectStore } from "../../../../src/backup/objects/object-store.ts";
import { systemClock } from "../../../../src/net/system-clock.ts";
import { createImportProgressLogger } from "../../../../src/server/lifecycle/steps/import-progress.ts";
import type { MemberSetupContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { VirtualTime } from "../../../virtual-time.ts";
import { capturedLog } from "./captured-log.ts";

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
    { open: async () => store, clusterId: null, restorePoint: point },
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
    await createServerStorage(fs, path, identity, restoredInitialState(backup, identity));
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
  expect(restorePointMismatchAdvice(first, (await read(null)).restoredStateId)).toEndWith(
    "start all of them with --at 11",
  );
  expect(restorePointMismatchAdvice(firstAt, (await read(11)).restoredStateId)).toBe("");
});

test("a restore logs what it has avoided and restored, its progress every two seconds, and the risk without a bump", async () => {
  await using directory = await temporaryDirectory();
  using logged = capturedLog();
  using now = spyOn(systemClock, "nowMs").mockReturnValue(9000);
  const { raw, store } = memoryArchive();
  const { bases } = await tenPuts(store);
  alter(raw, bases[1]);
  raw.beforeCall = (_, name) => void (name.includes("/log/") && now.mockReturnValue(11_000));
  await using backup = await open(store, directory.path, null);
  for (const bump of [5, 0]) reportRestoredBackup({ id: 0 } as MemberSetupContext, "archive", backup, bump);
  const restored = /restored a backup.*"fromCluster":"one","at":"2026/;
  expect(logged.lines).toEqual(
    [/applying the log/, /Other objects were used/, restored, restored, /^warn.*bump/].map((each) =>
      expect.stringMatching(each),
    ),
  );
});

test("the reading of etcd's data is logged every two seconds", () => {
  using now = spyOn(systemClock, "nowMs").mockReturnValue(0);
  const { log, lines } = new VirtualTime();
  const progress = createImportProgressLogger(log);
  for (const second of [1, 2, 3, 4]) {
    now.mockReturnValue(1000 * second);
    progress("reading", second, 9);
  }
  expect(lines).toEqual([2, 4].map((bytes) => expect.stringContaining(`"bytes":${bytes}`)));
});
