import { expect, test } from "bun:test";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { decodeStateFile, encodeStateFile } from "../../../src/engine/storage/state-file.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { group, IDENTITY, term } from "./sample-log.ts";

const [STATE, COPY] = ["state/server_1.json", "state/server_1/state-copy.json"];

async function memberOfVersion(firstVersion: number) {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await createServerStorage(fs, "state", { ...IDENTITY, firstVersion }, { hardState: term(2) });
  const open = (toVersion: number, sinceMs: number) =>
    openServerStorage(fs, "state", IDENTITY.serverId, { thisStart: { toVersion, sinceMs } });
  return {
    disk,
    fs,
    open,
    /** Resolves to the beginning of the wait. */
    async start(toVersion: number, nowMs: number) {
      const { storage, recovered } = await open(toVersion, nowMs);
      await storage.close();
      return recovered.upgrade?.sinceMs;
    },
    /** Rewrites a file as release 0.8 would. */
    async dropRecordFrom(path: string) {
      const content = decodeStateFile(path, (await fs.readFile(path)) ?? new Uint8Array());
      await fs.writeFile(path, encodeStateFile({ ...content, upgrade: undefined }));
    },
  };
}

test("V6: the first start of the new release counts, also after other changes of the state file", async () => {
  const member = await memberOfVersion(5);
  const { storage } = await member.open(6, 100);
  await storage.persist(group(term(3)));
  await storage.close();
  expect(await member.start(6, 200)).toBe(100);
});

test("V6: files that have the newest version get no record", async () => {
  const member = await memberOfVersion(6);
  expect(await member.start(6, 100)).toBeUndefined();
});

test.each([[[COPY]], [[COPY, STATE]]])(
  "V6: the wait begins anew when 0.8 has rewritten %j",
  async (paths) => {
    const member = await memberOfVersion(5);
    await member.start(6, 100);
    for (const path of paths) await member.dropRecordFrom(path);
    expect([await member.start(6, 200), await member.start(6, 300)]).toEqual([200, 200]);
  },
);

test("V6: the wait for the next release begins anew after this one has run in between", async () => {
  const member = await memberOfVersion(6);
  const starts = [await member.start(7, 100), await member.start(6, 200), await member.start(7, 300)];
  expect(starts).toEqual([100, undefined, 300]);
});

test("V6: the loss of the unsynced copy does not prolong the wait", async () => {
  const member = await memberOfVersion(5);
  await member.start(6, 100);
  await member.fs.writeFile(COPY, new Uint8Array());
  expect(await member.start(6, 200)).toBe(100);
});

test("V6: a member without space for the record starts, and saves it with its next term", async () => {
  const member = await memberOfVersion(5);
  await member.start(5, 50);
  member.disk.capacityBytes = member.disk.usedBytes;
  const { storage, recovered } = await member.open(6, 100);
  expect(recovered.upgrade?.sinceMs).toBe(100);
  member.disk.capacityBytes = Infinity;
  await storage.persist(group(term(3)));
  await storage.close();
  expect(await member.start(6, 200)).toBe(100);
});
