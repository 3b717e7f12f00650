import { expect, test } from "bun:test";
import { Random } from "../../../src/base/random.ts";
import { FaultCounter } from "../../../src/sim/faults/fault-kinds.ts";
import { WriteLedger, valueForWriteId } from "../../../src/sim/lifecycle/ledger.ts";
import { Volume, type VolumeFile } from "../../../src/sim/lifecycle/volume.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { MemoryDirectory, MemoryFile } from "../../../src/sim/world/memory-disk.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

function addFile(parent: MemoryDirectory, name: string, text: string): VolumeFile {
  const file = new MemoryFile();
  file.append(Buffer.from(text));
  parent.set(name, file);
  return { path: name, name, parent, file };
}

test("a last copy counts as lost only if it is set aside, and its damaged keys file cannot locate it", () => {
  const timeline = new Timeline();
  const faults = new FaultCounter(timeline);
  const ledger = new WriteLedger({
    timeline,
    faultCounter: faults,
    fail: () => {},
    settings: settingsFromSeed(1),
    random: new Random(1, 2),
    recordTraceEvent: () => {},
  });
  const [own, other] = [new Volume(), new Volume()];
  const [before, after] = [new MemoryDirectory(), new MemoryDirectory()];
  ledger.volumes.add(own).add(other);
  own.root.set("server_0", before);
  addFile(other.root, "segment-1.values", valueForWriteId(4));
  addFile(before, "segment-1.values", [1, 2, 3, 4].map(valueForWriteId).join(""));
  const keys = addFile(
    before,
    "segment-1.keys",
    [1, 2, 3, 4].map((write) => `key${write}`.padStart(48)).join(""),
  );
  ledger.damageFileAndRecordLostCopies(own, keys, () => keys.file.overwrite(50, new Uint8Array(1)));
  expect([...ledger.unreadableWrites()]).toEqual([]);
  after.set("set-aside-1", before);
  own.root.set("server_0", after);
  expect([...ledger.unreadableWrites()]).toEqual([2]);
  expect([...ledger.writeIdsWithNoIntactCopy]).toEqual([]);
});
