import { expect, test } from "bun:test";
import { parseConfig } from "../../../../src/base/config/config.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { StoreCapacity } from "../../../../src/engine/node/maintenance/capacity.ts";
import type { Clock } from "../../../../src/base/clock.ts";
import type { Node } from "../../../../src/engine/node/node.ts";
import { Compactor } from "../../../../src/engine/node/maintenance/compactor.ts";
import { tidy } from "../../kv/stores.ts";

const [MIB, GIB] = [2 ** 20, 2 ** 30];
const IDS = { request: null, routed: null };
const RAISE: Command = { kind: "clusterInfo", change: { kind: "version", version: 2 }, ...IDS };
const put = (key: string, value: string = ""): Command => ({ kind: "put", key, value, ...IDS });

function member(settings: string) {
  const machine = new KvStateMachine();
  const config = parseConfig(settings, "config.ini");
  const apply = async (command: Command): Promise<unknown> =>
    machine.apply(machine.appliedIndex + 1, command);
  const freeCompacted = async (): Promise<void> => tidy(machine.store);
  const capacity = new StoreCapacity(0, machine, config, {
    propose: apply,
    freeCompactedVersions: freeCompacted,
  });
  return { machine, apply, capacity, compactor: new Compactor(machine, config, capacity) };
}

test("the default history shrinks for a small disk", () => {
  const { capacity, compactor } = member("");
  expect([compactor.revisions, compactor.bytes]).toEqual([2_000_000, 8 * GIB]);
  capacity.recordResources({ memoryLimitBytes: 4 * GIB + 256 * MIB, freeDiskBytes: GIB });
  expect([compactor.bytes, capacity.quotaBytes, capacity.maxIndexBytes]).toEqual([GIB / 2, GIB, 2 * GIB]);
});

test("a retention takes the place of the limits of the history", () => {
  const { compactor, apply } = member("[History]\nauto_compaction_retention = 72");
  void apply(RAISE);
  // Only the largest index that a member can have is left.
  expect([compactor.revisions > 3e9, compactor.bytes]).toEqual([true, Infinity]);
});

test("dead records count against the disk, but not against a quota", () => {
  const counted = ["", "[Limits]\nquota_backend_bytes = 100000"].map((settings) => {
    const { machine, capacity, apply } = member(settings);
    for (const command of [put("a", "x".repeat(10_000)), put("a"), put("b", "x".repeat(40_000))])
      void apply(command);
    void apply({ kind: "compact", revision: machine.revision, ...IDS });
    tidy(machine.store);
    return Math.floor(capacity.quotaUsageBytes / 10_000);
  });
  expect(counted).toEqual([5, 4]);
});

test("a write beyond the quota raises NOSPACE, and the state machine refuses it", async () => {
  const { capacity, apply } = member("[Limits]\nquota_backend_bytes = 1000");
  const large = put("a", "x".repeat(600));
  expect(capacity.limitThatCommandWouldExceed(large)).toBeNull();
  await apply(large);
  expect([
    capacity.limitThatCommandWouldExceed(large),
    capacity.limitThatCommandWouldExceed({ kind: "compact", revision: 2, ...IDS }),
  ]).toEqual(["quota", null]);
  expect(await capacity.reclaimSpaceOrRefuseCommand(large)).toBeNull();
  expect(await apply(large)).toEqual({ kind: "refused", why: "noSpace" });
});

test("I7: compacted versions do not count against the quota, although they are not freed yet", async () => {
  const { machine, capacity, apply } = member("[Limits]\nquota_backend_bytes = 1000");
  const large = put("a", "x".repeat(400));
  for (const command of [large, large, { kind: "compact", revision: 3, ...IDS } as const])
    await apply(command);
  expect([capacity.limitThatCommandWouldExceed(large), capacity.usedFractionOfTightestLimit]).toEqual([
    "quota",
    0.89,
  ]);
  expect(await capacity.reclaimSpaceOrRefuseCommand(large)).toBeNull();
  expect(machine.clusterInfo.alarms).toEqual([]);
});

test("I7: new keys are refused before their references run out, however much memory there is", async () => {
  const { machine, capacity, apply } = member("");
  const { keys } = machine.store;
  for (const letter of "abc") await apply(put(letter.repeat(20_000)));
  await apply(put("short"));
  expect([keys.bufferCount, capacity.maxIndexBytes]).toEqual([5, 256 * GIB]);
  Object.defineProperty(keys, "bufferCount", { value: 2 ** 19 - 2 ** 16 });
  expect(await capacity.reclaimSpaceOrRefuseCommand(put("new"))).toEqual({
    message: expect.stringMatching(/^no new keys: .* 458752 buffers/),
  });
  expect(await capacity.reclaimSpaceOrRefuseCommand(put("short"))).toBeNull();
});

test("D1: before the index is full the history must shrink; then only new keys are refused", () => {
  const { machine, capacity, compactor, apply } = member("[Limits]\nmax_index_bytes = 1000000");
  let count = 0;
  while (machine.store.memoryBytes < 950_000) void apply(put(`k${count++}`));
  expect(compactor.revisions).toBeLessThan(machine.store.history.length);
  expect(capacity.limitThatCommandWouldExceed(put("new"))).toBeNull();
  while (machine.store.memoryBytes < 1_000_000) void apply(put(`k${count++}`));
  expect([put("new"), put("k0")].map((command) => capacity.limitThatCommandWouldExceed(command))).toEqual([
    "memory",
    null,
  ]);

  const operation = { kind: "delete", range: { start: "", end: null }, wantsFormer: false } as const;
  void apply({ kind: "operation", operation, ...IDS });
  void apply({ kind: "compact", revision: machine.revision, ...IDS });
  while (machine.store.spaceReclaimer.reclaimStep(false) !== null);
  expect(capacity.limitThatCommandWouldExceed(put("new"))).toBeNull();
});

test("W7: the compacted versions that a reader still needs keep no new key out, but live keys do", () => {
  const { machine, capacity, apply } = member("[Limits]\nmax_index_bytes = 1000000");
  let count = 0;
  while (machine.store.memoryBytes < 900_000) void apply(put(`k${count++}`));
  machine.store.pin(machine.revision);
  const operation = { kind: "delete", range: { start: "", end: null }, wantsFormer: true } as const;
  void apply({ kind: "operation", operation, ...IDS });
  void apply({ kind: "compact", revision: machine.revision, ...IDS });
  void apply(put("first"));
  tidy(machine.store);
  expect(machine.store.memoryBytes).toBeGreaterThan(1_000_000);
  expect(capacity.limitThatCommandWouldExceed(put("new"))).toBeNull();
  for (let n = 0; n < count; n++) void apply(put(`n${n}`));
  expect(capacity.limitThatCommandWouldExceed(put("new"))).toBe("memory");
});

test.each([
  ["periodic", "1h", 3600],
  ["periodic", "2", 7200],
  ["periodic", "1.5m30s", 120],
  ["revision", "100", 100],
])("the mode %s with the retention %s keeps %d revisions of one a second", (mode, retention, kept) => {
  const settings = `[History]\nauto_compaction_mode = ${mode}\nauto_compaction_retention = ${retention}`;
  const { machine, compactor, apply } = member(settings);
  let nowMs = 0;
  let timer = { atMs: Infinity, action: (): void => {} };
  const clock: Clock = {
    nowMs: () => nowMs,
    setTimer: (delayMs, action) => ((timer = { atMs: nowMs + delayMs, action }), { cancel: () => {} }),
    defer: () => {},
  };
  const node = {
    status: () => ({ role: "leader" }),
    execute: apply,
    addObserver: () => {},
  } as unknown as Node;
  compactor.start(node, clock);
  const lengths: number[] = [];
  while (nowMs < 3 * kept * 1000) {
    nowMs += 1000;
    void apply(put("a"));
    if (nowMs >= timer.atMs) timer.action();
    if (nowMs > kept * 1000) lengths.push(machine.revision - machine.store.compactedRevision);
  }
  expect(Math.min(...lengths)).toBe(kept);
  expect(Math.max(...lengths)).toBeLessThanOrEqual(1.1 * kept);
});

test("deleting one key does not open an index that is far beyond its limit to new keys", () => {
  const { machine, capacity, apply } = member("[Limits]\nmax_index_bytes = 1000000");
  for (let count = 0; machine.store.memoryBytes < 1_100_000; count++) void apply(put(`k${count}`));
  const operation = { kind: "delete", range: { start: "k0", end: "k1" }, wantsFormer: false } as const;
  void apply({ kind: "operation", operation, ...IDS });
  expect(capacity.limitThatCommandWouldExceed(put("new"))).toBe("memory");
});

const grant = (lease: number): Command => ({
  kind: "grantLease",
  lease: BigInt(lease),
  ttlSeconds: 9,
  ...IDS,
});

test("new leases are refused when their memory is used up, but a repeated grant is not", async () => {
  const { capacity, apply } = member("");
  capacity.recordResources({ memoryLimitBytes: 64 * MIB, freeDiskBytes: GIB });
  let count = 0;
  while (count < 20_000 && capacity.limitThatCommandWouldExceed(grant(count + 1)) === null)
    void apply(grant(++count));
  expect(count).toBe(16_384);
  expect(await capacity.reclaimSpaceOrRefuseCommand(grant(count + 1))).toEqual({
    message: expect.stringContaining("no new leases: server 0 has memory for 16384 leases"),
  });
  expect([grant(1), put("a")].map((each) => capacity.limitThatCommandWouldExceed(each))).toEqual([
    null,
    null,
  ]);
});
