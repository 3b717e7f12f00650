import { expect, test } from "bun:test";
import { ArchiveFolderMonitor } from "../../../src/backup/agent/folder-watch.ts";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { MissingArchiveKeyError } from "../../../src/backup/objects/encryption.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { atWaypoint, baseName, hashName, logName } from "../archive/sample-names.ts";
import { MountedStore } from "./scripted-backup.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { memoryArchive, put, SampleCluster } from "../archive/sample-archive.ts";

const BASE = formatObjectName(baseName(1, atWaypoint(7)));
const LOG = formatObjectName(logName(2, 3));
const LINEAGE = { appliedIndex: 9, waypoints: [{ index: 1, checksum: 7 }] };

async function watching() {
  const store = Object.assign(new MountedStore(), {
    uploadedSize: (name: string) => (name === LOG ? 3 : undefined),
  });
  await store.put(BASE, Buffer.from("base"));
  const watch = new ArchiveFolderMonitor(store);
  const findsHarm = async (): Promise<boolean> =>
    watch.checkForAlteredOrUnreadableObjects((await readArchivedHistory(store, "a")).objects);
  expect(await findsHarm()).toBe(false);
  return { store, watch, findsHarm };
}

test.each([
  ["an upload", LOG, "log", false],
  ["an upload of another agent", formatObjectName(logName(2, 4)), "longer", false],
  ["an empty hash", formatObjectName(hashName(1)), "", false],
  ["an upload of another size", LOG, "lo", true],
  ["an empty object", formatObjectName(logName(2, 4)), "", true],
  ["an object that has changed", BASE, "bas", true],
])("K6: whether %s is harm, which counts once", async (_, name, content, isHarm) => {
  const { store, findsHarm } = await watching();
  await store.put(name, Buffer.from(content));
  expect([await findsHarm(), await findsHarm()]).toEqual([isHarm, false]);
});

test.each([
  ["unavailable", false],
  ["corruption", true],
] as const)("K6: a new object that fails with %s is harm: %p", async (code, isHarm) => {
  const { store, watch, findsHarm } = await watching();
  await store.put(LOG, Buffer.from("log"));
  store.beforeCall = (operation) =>
    operation === "get" ? Promise.reject(new RaftKvError(code, "no")) : undefined;
  expect([await findsHarm(), watch.hasEncryptionKeyConflict]).toEqual([isHarm, false]);
});

test("an object is closed after its first chunk", async () => {
  const { store, findsHarm } = await watching();
  await store.put(LOG, Buffer.from("log"));
  const chunks = store.get(LOG);
  store.get = () => chunks;
  await findsHarm();
  expect((await chunks.next()).done).toBe(true);
});

test("K7: an agent with another key counts for three listings", async () => {
  const { store, watch, findsHarm } = await watching();
  await store.put(LOG, Buffer.from("log"));
  store.beforeCall = (operation) =>
    operation === "get" ? Promise.reject(new MissingArchiveKeyError("locked")) : undefined;
  for (const hasRival of [true, true, true, false]) {
    await findsHarm();
    expect(watch.hasEncryptionKeyConflict).toBe(hasRival);
  }
});

test("K6: a mounted volume is accepted only with the agent's base and history, and must be proven again", async () => {
  const { store, watch, findsHarm } = await watching();
  const list = (base: string, appliedIndex: number) =>
    watch.listOwnFolder({ clusterId: "a" }, base, { ...LINEAGE, appliedIndex });
  store.mount(store.objects);
  expect([await list("another base", 9), await list(BASE, 0)]).toEqual([null, null]);
  expect(await list(BASE, 9)).toMatchObject({ objects: [{ name: BASE }] });
  expect([await findsHarm(), await findsHarm()]).toEqual([true, false]);
  store.beforeCall = (_, prefix) =>
    prefix === "a/" ? Promise.reject(new RaftKvError("io", "unreadable")) : undefined;
  await expect(list(BASE, 9)).rejects.toThrow("unreadable");
});

test("K6: an empty object of another agent is harm, also among more new objects than are opened", async () => {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store);
  const watch = new ArchiveFolderMonitor(new EnvelopeStore(raw));
  const findsHarm = async () =>
    watch.checkForAlteredOrUnreadableObjects((await readArchivedHistory(store, "one")).objects);
  const upload = (index: number) => cluster.write(put("k", "v")).log(index);
  expect(await findsHarm()).toBe(false);
  await upload(1);
  expect(await findsHarm()).toBe(false);
  await raw.put(await upload(2), Buffer.alloc(0));
  for (let index = 3; index < 10; index++) await upload(index);
  expect(await findsHarm()).toBe(true);
});
