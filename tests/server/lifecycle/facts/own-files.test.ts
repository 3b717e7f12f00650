import { expect, test } from "bun:test";
import { DIVERGED_MARKER_FILE } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import {
  deleteRemovedMemberFiles,
  finishSettingAside,
  listRemovedMemberFiles,
  writeMembershipRecord,
  setMemberFilesAside,
  type StateLocation,
} from "../../../../src/server/lifecycle/facts/own-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { readLocalState } from "../../../../src/server/lifecycle/facts/read-local.ts";
import type { OwnMembershipRecord } from "../../../../src/server/lifecycle/model/facts.ts";
import { AUTOMATIC } from "../scripted-member.ts";
import { voters } from "../steps/scripted-peers.ts";

const REMOVED: OwnMembershipRecord = { clusterId: "a", id: 1, standing: "removed" };

async function ownFiles(place: StateLocation): Promise<OwnMembershipRecord | null> {
  const local = await readLocalState(place, AUTOMATIC);
  return local.kind === "empty"
    ? null
    : { clusterId: local.clusterId, id: local.id, standing: local.standing };
}

async function withFiles(mark: OwnMembershipRecord, disk = new MemoryDisk()): Promise<StateLocation> {
  const place = { fs: disk.mount(), stateDirectory: "/data" };
  await writeMembershipRecord(place, mark);
  await createServerStorage(place.fs, "/data", { clusterId: "a", serverId: 1, members: voters(0, 1, 2) });
  return place;
}

test.each<[Partial<OwnMembershipRecord>, OwnMembershipRecord["standing"]]>([
  [{}, "removed"],
  [{ id: 2 }, "member"],
  [{ clusterId: "b" }, "member"],
])("a mark counts only for the files that it names: %j", async (other, standing) => {
  expect(await ownFiles(await withFiles({ ...REMOVED, ...other }))).toEqual({ ...REMOVED, standing });
});

test("after a power loss at any step, the files are whole, in their old place or in the new one", async () => {
  for (let step = 1, isDone = false; !isDone; step++) {
    const disk = new MemoryDisk();
    const place = await withFiles(REMOVED, disk);
    const fs = disk.mount(({ sequenceNumber }) =>
      sequenceNumber >= step ? { kind: "refuse", message: "EIO: failed" } : null,
    );
    isDone = await setMemberFilesAside({ ...place, fs }, REMOVED).then(Boolean, () => false);
    disk.crash();
    const next = { ...place, fs: disk.mount() };
    await finishSettingAside(next);
    const aside = { ...next, stateDirectory: "/data/raftkv-removed-a-1" };
    expect([await ownFiles(next), await ownFiles(aside)].filter(Boolean)).toEqual([REMOVED]);
  }
});

test.each<[OwnMembershipRecord["standing"], string, string, string[]]>([
  ["removed", "any", "a", []],
  ["removed", "any", "b", ["raftkv-removed-a-1"]],
  ["removed", DIVERGED_MARKER_FILE, "a", ["raftkv-replaced-a-1"]],
  ["replaced", "any", "a", ["raftkv-replaced-a-1"]],
  ["pending", "any", "a", ["raftkv-replaced-a-1"]],
])("P15: of %s files with the file %s, cluster %s keeps %j", async (standing, file, clusterId, kept) => {
  const place = await withFiles({ ...REMOVED, standing });
  await place.fs.writeFile(`/data/server_1/${file}`, Buffer.of());
  await setMemberFilesAside(place, await ownFiles(place));
  for (const files of await listRemovedMemberFiles(place, clusterId))
    await deleteRemovedMemberFiles(place.fs, files);
  expect(await place.fs.listDirectory("/data")).toEqual(kept);
});
