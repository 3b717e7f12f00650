import { expect, test } from "bun:test";
import { drainMicrotasks } from "bun:jsc";
import { RaftKvError } from "../../../src/base/errors.ts";
import { FaultCounter } from "../../../src/sim/faults/fault-kinds.ts";
import { crashPointOfOperation } from "../../../src/sim/faults/crash-points.ts";
import { Random } from "../../../src/base/random.ts";
import { SimDisk } from "../../../src/sim/world/disk.ts";
import { SimProcess } from "../../../src/sim/world/process.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

function machine() {
  const timeline = new Timeline();
  const faults = new FaultCounter(timeline);
  const settings = { latencyMinUs: 50, latencyMaxUs: 100, fsyncError: 0, slow: 0, slowMaxUs: 100 };
  const disk = new SimDisk({ random: new Random(1), faultCounter: faults }, settings, {
    onOperation: () => {},
    onStateFileReplaced: () => {},
  });
  const files = disk.mount(new SimProcess(timeline, 1, () => {}));
  /** Runs everything that is scheduled and returns the result of the operation, or the code of its error. */
  const outcome = async <T>(operation: Promise<T>): Promise<T | string> => {
    const settled = operation.catch((error: unknown) => (error instanceof RaftKvError ? error.code : "?"));
    for (
      let action = timeline.advanceToNextAction();
      action !== null;
      action = timeline.advanceToNextAction()
    ) {
      action();
      drainMicrotasks();
    }
    return settled;
  };
  return { disk, faults, files, outcome };
}

test("P6: a full disk refuses writes until there is free space, and is counted once", async () => {
  const { disk, faults, files, outcome } = machine();
  disk.limitFreeSpaceTo(3);
  const write = (): Promise<unknown> => outcome(files.writeFile("f", new Uint8Array(5)));
  expect([await write(), await write(), faults.countOf("diskFull")]).toEqual(["diskFull", "diskFull", 1]);
  disk.removeCapacityLimit();
  expect([await write(), faults.countOf("diskFull")]).toEqual([undefined, 1]);
  disk.limitFreeSpaceTo(0);
  expect([await outcome(files.openAppend("g")), faults.countOf("diskFull")]).toEqual(["diskFull", 2]);
});

test("P6: after refill a disk stays full although files were removed", async () => {
  const { disk, files, outcome } = machine();
  for (const name of ["f", "g"]) await outcome(files.writeFile(name, new Uint8Array(5)));
  disk.limitFreeSpaceTo(0);
  await outcome(files.removeFile("f"));
  disk.shrinkCapacityToUsedBytes();
  expect(await outcome(files.writeFile("h", new Uint8Array(1)))).toBe("diskFull");
});

test("P6: files can be damaged on a full disk", async () => {
  const { disk, files, outcome } = machine();
  await outcome(files.writeFile("f", new Uint8Array(5)));
  disk.limitFreeSpaceTo(-1);
  disk.withUnlimitedCapacity(() => {
    void disk.faultFreeFileSystem.writeFile("f", new Uint8Array(4));
    drainMicrotasks();
  });
  expect((await disk.faultFreeFileSystem.readFile("f"))?.length).toBe(4);
  expect(await outcome(files.writeFile("g", new Uint8Array(5)))).toBe("diskFull");
});

test("P9: a replaced disk is empty", async () => {
  const { disk, files, outcome } = machine();
  await outcome(files.writeFile("f", new Uint8Array(5)));
  expect(await disk.faultFreeFileSystem.readFile("f")).not.toBeNull();
  disk.replaceWithEmpty();
  expect(await disk.faultFreeFileSystem.readFile("f")).toBeNull();
  expect(await outcome(files.readFile("f"))).toBe("io");
});

test("P1: a disk shows what a power loss would leave, and whether it would lose a file that a start needs", async () => {
  const { disk } = machine();
  const write = async (path: string): Promise<void> =>
    disk.faultFreeFileSystem.writeFile(path, Buffer.from("new"));
  await write("log");
  await disk.faultFreeFileSystem.syncFile("log");
  expect(disk.isDirty).toBe(true);
  expect(await disk.filesAfterPowerLoss.listDirectory("/")).toEqual([]);
  await disk.faultFreeFileSystem.syncDirectory("/");
  for (const name of ["lock", "state.json.tmp", "snapshot-5.jsonl.part"]) await write(name);
  expect(disk.isDirty).toBe(false);
  await (await disk.faultFreeFileSystem.openAppend("log")).append("er");
  expect(disk.isDirty).toBe(true);
  expect(await disk.filesAfterPowerLoss.readFile("log")).toEqual(new Uint8Array(Buffer.from("new")));
  expect((await disk.faultFreeFileSystem.readFile("log"))?.length).toBe(5);
});

test("S1: each step of writing or receiving a snapshot is a crash point", () => {
  const [taken, received, log] = [
    "snapshot-5.jsonl.tmp",
    "snapshot-5.jsonl.part",
    "log-0000000000000001.bin",
  ].map((name) => `raft_state/server_0/${name}`);
  expect(crashPointOfOperation({ name: "append.sync", path: taken ?? "" })).toBe("snapshot append.sync");
  expect(crashPointOfOperation({ name: "rename", path: received ?? "" })).toBe("received rename");
  expect(crashPointOfOperation({ name: "removeFile", path: log ?? "" })).toBe("removeFile");
  expect(crashPointOfOperation({ name: "append.sync", path: log ?? "" })).toBeNull();
});
