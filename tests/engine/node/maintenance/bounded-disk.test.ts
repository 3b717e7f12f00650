/** How much disk space a server uses: a single server with its real store, on a disk in memory. */
import { describe, expect } from "bun:test";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { DiskSpace } from "../../../../src/engine/node/maintenance/disk-space.ts";
import { Node } from "../../../../src/engine/node/node.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { put } from "../node-cluster.ts";
import { VirtualClock } from "../virtual-clock.ts";
import { compactorOf } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

/** Stands for 1 MiB: all sizes are a sixteenth of the real ones, which took gigabytes of copying. */
const UNIT = 64 * 1024;
const SEGMENT_BYTES = 16 * UNIT;
const TUNING = { segmentBytes: 8 * UNIT, chunkBytes: UNIT / 4, stepKeys: 2048 };

interface Machine {
  readonly clock: VirtualClock;
  readonly disk: MemoryDisk;
  readonly node: Node;
}

/** Starts a server with the defaults of the configuration, to scale. */
async function singleServer(): Promise<Machine> {
  const clock = new VirtualClock();
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await createServerStorage(fs, "state", {
    clusterId: "test",
    serverId: 0,
    members: initialConfiguration([0]),
  });
  const diskSpace = new DiskSpace(clock);
  const { storage, recovered } = await openServerStorage(fs, "state", 0, { maxLogFileBytes: SEGMENT_BYTES });
  const machine = new KvStateMachine(undefined, TUNING);
  // The data are all that counts here.
  const compactor = compactorOf(machine, { revisions: 1, bytes: 1 });
  const node = new Node({
    raftOptions: {
      id: 0,
      electionTimeoutMinTicks: 15,
      electionTimeoutMaxTicks: 30,
      heartbeatTicks: 5,
      maxBatchEntries: 4096,
      maxBatchBytes: UNIT,
      maxInflight: 8,
      maxEntriesPerApplyBatch: 2048,
      randomInt: (min) => min,
    },
    tickMs: 10,
    limits: {
      maxPendingProposals: 1000,
      maxPendingBytes: 64 * UNIT,
      maxPendingReads: 10,
      maxPendingRpcs: 10,
    },
    history: compactor,
    // Held files have a budget of their own.
    fileRetentionOptions: { heldFileBudgetBytes: 0, keepForExternalDirCopyMs: 0 },
    snapshots: {
      entries: 100_000,
      bytes: 16 * UNIT,
      keepEntries: 4096,
      transferBytesPerSecond: 64 * UNIT,
      chunkBytes: UNIT / 4,
    },
    clock,
    transport: {
      send: () => {},
      setPeers: () => {},
      connectToDetectPeerExit: () => () => {},
      close: () => {},
    },
    storage,
    diskSpace,
    recovered,
    machine,
    onEvent: () => {},
    onFailure: (error) => {
      throw error;
    },
  });
  node.start();
  compactor.start(node, clock);
  await clock.advance(400);
  return { clock, disk, node };
}

/** Puts `count` values, spread over `keys` keys. Returns the maximum size of all files together. */
async function peakBytes({ clock, disk, node }: Machine, keys: number, count: number, valueLength: number) {
  let peak = 0;
  for (let i = 0; i < count; i += 1) {
    const value = String.fromCharCode(97 + (i % 26)).repeat(valueLength);
    const outcomes: string[] = [];
    void node.execute(put(`k${i % keys}`, value)).then(({ kind }) => outcomes.push(kind));
    for (let ms = 0; ms < 10_000 && outcomes.length === 0; ms += 1) await clock.advance(1);
    expect(outcomes).toEqual(["done"]);
    peak = Math.max(peak, disk.usedBytes);
  }
  return peak;
}

describe("disk usage", () => {
  // How many segments a snapshot frees depends on where in a segment it ends.
  longTest.each([0, 4, 8, 12])(
    "S2: is at most three times the data plus two segments of the log and their values, with a snapshot after %d large puts",
    async (first) => {
      const machine = await singleServer();
      await peakBytes(machine, 4, first, UNIT);
      if (first > 0) void machine.node.maintenance.takeSnapshot();
      const peak = await peakBytes(machine, 4, 150, UNIT);
      expect(machine.node.status().firstLogIndex).toBeGreaterThan(100);
      // What the log has is in value segments, too, which go after the next checkpoint.
      expect(peak).toBeLessThan(3 * 4 * UNIT + 2 * 2 * SEGMENT_BYTES);
    },
  );
});
