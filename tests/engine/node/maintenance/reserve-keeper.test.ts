import { expect, test } from "bun:test";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { DiskSpace } from "../../../../src/engine/node/maintenance/disk-space.ts";
import { ReserveKeeper } from "../../../../src/engine/node/maintenance/reserve-keeper.ts";
import { retryingFileSystem } from "../../../../src/engine/storage/fs/retrying-file-system.ts";
import { DiskReserve } from "../../../../src/engine/storage/fs/reserve.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { FakeContext } from "../fake-context.ts";
import { FakeStorage } from "../fake-storage.ts";
import { VirtualClock } from "../virtual-clock.ts";

const MIB = 2 ** 20;

test("I8: writes draw on the reserve in steps, and it comes back with the free space", async () => {
  const [disk, clock] = [new MemoryDisk(), new VirtualClock()];
  const fs = disk.mount();
  await fs.makeDirectory("d");
  const reserve = new DiskReserve(fs, "d", async () => disk.freeBytes);
  const diskSpace = new DiskSpace(clock);
  const events: unknown[] = [];
  const parts = { machine: new KvStateMachine(), storage: new FakeStorage(clock), diskSpace, clock };
  const keeper = new ReserveKeeper(
    {
      ...parts,
      wake: () => {},
      fail: (error) => events.push(error),
      onEvent: ({ kind }) => events.push(kind),
    },
    reserve,
  );
  const stateAt = async (capacityBytes: number): Promise<readonly number[]> => {
    disk.capacityBytes = capacityBytes;
    for (let ticks = 0; ticks < 40; ticks++) {
      keeper.tick();
      await clock.advance(100);
    }
    return [reserve.size / MIB, diskSpace.availableBytes / MIB];
  };
  const drawing = retryingFileSystem(fs, async (error) => {
    if (!(await reserve.tryFreeSpaceAfterError(error))) throw error;
  });

  expect(await stateAt(16 * MIB)).toEqual([3, 12]);
  disk.capacityBytes = disk.usedBytes;
  await drawing.writeFile("d/small", new Uint8Array(MIB / 2));
  expect(await stateAt(3 * MIB)).toEqual([2.5, 0]);
  await expect(drawing.writeFile("d/large", new Uint8Array(3 * MIB))).rejects.toThrow("ENOSPC");
  await fs.removeFile("d/large");
  expect(await stateAt(16 * MIB)).toEqual([3, 11.5]);
  expect(events).toEqual(["diskShort", "diskHasRoom"]);
});

test("I8: between measurements, segments that grow take space, but those that shrink add none", async () => {
  const node = new FakeContext();
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("d");
  const keeper = new ReserveKeeper(node.context, new DiskReserve(fs, "d", async () => 16 * MIB));
  let segmentBytes = 2000;
  Object.defineProperty(node.machine.store.segments, "totalBytes", { get: () => segmentBytes });
  keeper.tick();
  await node.pass(0);
  const measuredBytes = node.diskSpace.availableBytes;
  segmentBytes = 1000;
  keeper.deductWritesFromAvailableSpace();
  expect(node.diskSpace.availableBytes).toBe(measuredBytes);
  segmentBytes = 3000;
  keeper.deductWritesFromAvailableSpace();
  expect(node.diskSpace.availableBytes).toBeLessThan(measuredBytes);
});
