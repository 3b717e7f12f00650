/** I8: a member with its real storage fills the simulator's disk, in virtual time. Nobody frees space for it. */
import { expect } from "bun:test";
import { defaultConfig } from "../../../../src/base/config/config.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KvOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { Node } from "../../../../src/engine/node/node.ts";
import { DiskSpace } from "../../../../src/engine/node/maintenance/disk-space.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { DiskReserve } from "../../../../src/engine/storage/fs/reserve.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { put } from "../node-cluster.ts";
import { VirtualClock } from "../virtual-clock.ts";
import { longTest } from "../../../long-test.ts";

const MIB = 2 ** 20;
const NO_IDS = { request: null, routed: null } as const;
const VALUE = "v".repeat(200_000);

async function start(disk: MemoryDisk, clock: VirtualClock, failures: unknown[]) {
  const fs = disk.mount();
  const diskSpace = new DiskSpace(clock);
  const reserve = new DiskReserve(fs, "state/server_0", async () => disk.freeBytes);
  const files = await openServerStorage(fs, "state", 0, {
    reserve,
    whenFull: (error) => diskSpace.waitToRetryWrite(error),
    maxLogFileBytes: MIB / 4,
  });
  const machine = new KvStateMachine();
  const node = new Node({
    ...files,
    raftOptions: {
      id: 0,
      electionTimeoutMinTicks: 4,
      electionTimeoutMaxTicks: 6,
      heartbeatTicks: 2,
      maxBatchEntries: 100,
      maxBatchBytes: MIB,
      maxInflight: 4,
      maxEntriesPerApplyBatch: 100,
      randomInt: (min) => min,
    },
    tickMs: 50,
    limits: { ...defaultConfig().limits, maxPendingReads: 10, maxPendingRpcs: 10 },
    snapshots: { ...defaultConfig().snapshot, chunkBytes: MIB },
    history: { revisions: Infinity, bytes: Infinity },
    corruptionCheckIntervalMs: 0,
    clock,
    transport: { connectToDetectPeerExit: () => () => {}, setPeers() {}, send() {}, close() {} },
    diskSpace,
    reserve,
    machine,
    onEvent: ({ kind }) => kind === "diskFull" && failures.push(kind),
    onFailure: (error) => failures.push(error),
  });
  node.start();
  await clock.advance(1000);
  const execute = async (command: Command): Promise<string> => {
    const outcome = node.execute(command);
    await clock.advance(100);
    return (await outcome).kind;
  };
  return { node, machine, execute };
}

async function newDisk(): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const identity = { clusterId: crypto.randomUUID(), serverId: 0, members: initialConfiguration([0]) };
  await createServerStorage(disk.mount(), "state", {
    ...identity,
    firstVersion: MAX_SUPPORTED_CLUSTER_VERSION,
  });
  disk.capacityBytes = 24 * MIB;
  return disk;
}

function only(key: string): { readonly start: string; readonly end: string } {
  return { start: key, end: `${key}\0` };
}

function setting(key: string, value: string, lease: bigint = 0n): KvOperation {
  return { kind: "put", key, value, lease, wantsFormer: false };
}

/** As Kubernetes writes. */
function ifVersion(key: string, version: number, operation: KvOperation): Command {
  const compare = [{ range: only(key), field: "version", relation: "equal", operand: version }] as const;
  return {
    kind: "operation",
    operation: { kind: "transaction", compare, success: [operation], failure: [] },
    ...NO_IDS,
  };
}

longTest("I8: the calls of Kubernetes get a member out of a disk without a free byte", async () => {
  const [disk, clock] = [await newDisk(), new VirtualClock()];
  const failures: unknown[] = [];
  const { node, machine, execute } = await start(disk, clock, failures);
  await execute({ kind: "grantLease", lease: 7n, ttlSeconds: 3600, ...NO_IDS });
  await execute(ifVersion("event", 0, setting("event", "v", 7n)));
  await execute(put("heartbeat", "v"));
  let stored = 0;
  while ((await execute(put(`pod-${stored}`, VALUE))) === "done") stored += 1;
  disk.capacityBytes = disk.usedBytes;
  await clock.advance(1000);
  expect(await execute(ifVersion("new", 0, setting("new", "v".repeat(1024))))).toBe("diskFull");
  expect(await execute(put("pod-0", VALUE))).toBe("diskFull");
  expect(await execute(ifVersion("pod-0", 1, setting("pod-0", "terminating")))).toBe("done");
  expect(node.get("pod-0")).toBe("terminating");

  let updates = 0;
  while (updates < 100 && (await execute(put("heartbeat", "v".repeat(30_000)))) === "done") updates += 1;
  expect(updates).toBeWithin(5, 18);
  expect(await execute({ kind: "revokeLease", lease: 7n, ...NO_IDS })).toBe("done");
  for (let pod = 1; pod < stored; pod++) {
    const key = `pod-${pod}`;
    await execute(ifVersion(key, 1, { kind: "delete", range: only(key), wantsFormer: false }));
  }
  expect(node.health.keyCount).toBe(2);
  expect(await execute(ifVersion("compact_rev_key", 0, setting("compact_rev_key", "1")))).toBe("done");
  expect(await execute({ kind: "compact", revision: machine.revision, ...NO_IDS })).toBe("done");
  await clock.advance(3000);
  expect([await execute(put("new", VALUE)), node.health.isDiskNearlyFull, failures]).toEqual([
    "done",
    false,
    [],
  ]);
});

longTest(
  "I8: deleting half of the keys and compacting gets a member out of a disk without a free byte",
  async () => {
    const [disk, clock] = [await newDisk(), new VirtualClock()];
    const failures: unknown[] = [];
    const first = await start(disk, clock, failures);
    let stored = 0;
    // Each segment gets keys of both halves, so the collection has to copy.
    while ((await first.execute(put(`${stored % 2}-${stored}`, VALUE))) === "done") stored += 1;
    expect(stored * VALUE.length).toBeGreaterThan(12 * MIB);

    await clock.advance(1000);
    await first.node.stop();
    disk.capacityBytes = disk.usedBytes;
    const { node, machine, execute } = await start(disk, clock, failures);
    expect([node.health.keyCount, node.health.isDiskNearlyFull]).toEqual([stored, true]);
    expect(await execute(put("k", VALUE))).toBe("diskFull");
    const operation = { kind: "delete", range: { start: "0", end: "1" }, wantsFormer: false } as const;
    expect(await execute({ kind: "operation", operation, ...NO_IDS })).toBe("done");
    expect(await execute({ kind: "compact", revision: machine.revision, ...NO_IDS })).toBe("done");
    await clock.advance(3000);
    expect([await execute(put("k", VALUE)), node.health.isDiskNearlyFull, node.get("1-1")]).toEqual([
      "done",
      false,
      VALUE,
    ]);
    expect(failures).toEqual([]);
  },
);
