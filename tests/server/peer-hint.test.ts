import { expect, test } from "bun:test";
import { waitForNextPoll } from "../../src/base/clock.ts";
import { PeerAddressFile } from "../../src/server/peer-hint.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { SimProcess } from "../../src/sim/world/process.ts";
import { Timeline } from "../../src/sim/world/timeline.ts";

test("P14: the hint follows the other members, also after a full disk, and counts only for its cluster", async () => {
  const [disk, timeline] = [new MemoryDisk(), new Timeline()];
  const clock = new SimProcess(timeline, 1, () => {});
  let peers: readonly string[] = [];
  void new PeerAddressFile(disk.mount(), ".", "a").keepUpToDate(
    async () => ({ peers, ips: {}, cancelledOrderTerms: {} }),
    () => waitForNextPoll(clock, 1000),
    new AbortController().signal,
  );
  const durable = async (clusterId: string): Promise<readonly string[]> => {
    timeline.advanceToNextAction()?.();
    await Bun.sleep(0);
    return (await new PeerAddressFile(disk.copyDurableState().mount(), ".", clusterId).read()).peers;
  };
  expect(await durable("a")).toEqual([]);
  expect(disk.usedBytes).toBe(0);
  [peers, disk.capacityBytes] = [["m1:2380"], 5];
  expect(await durable("a")).toEqual([]);
  disk.capacityBytes = Infinity;
  expect(await durable("a")).toEqual(["m1:2380"]);
  expect(await durable("b")).toEqual([]);
  peers = [];
  expect(await durable("a")).toEqual([]);
});
