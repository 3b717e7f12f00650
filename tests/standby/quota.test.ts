/** A standby with a storage quota, in virtual time. */
import { expect } from "bun:test";
import { defaultConfig, type Config } from "../../src/base/config/config.ts";
import type { Site } from "../../src/sim/lifecycle/site.ts";
import type { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import {
  compactionRequest,
  request,
  type SimEtcdRequest,
} from "../../src/sim/world/clients/etcd-messages.ts";
import { reloadStandbyFromSource } from "../../src/standby/loading.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import { following, refusalOf, standbyState } from "./simulated-pair.ts";

const QUOTA = 10_000;

async function setQuota(
  { standby }: SourceAndStandby,
  quotaBytes: number,
  retention: Config["retention"] = null,
) {
  const config = defaultConfig();
  for (const machine of standby.machines) {
    await machine.stop();
    machine.config = {
      ...config,
      hasAccounting: false,
      slow: { callMs: Infinity, applyMs: Infinity },
      retention,
      space: { ...config.space, quotaBytes },
    };
    machine.start();
  }
}

function send(site: Site, change: SimEtcdRequest): Promise<void> {
  return site.requireEventually(
    change.method,
    async () => typeof (await site.call(site.machines[0], change)) !== "string",
  );
}

/** Each value takes a tenth of the quota. */
async function put(source: Site, keys: string): Promise<void> {
  for (const key of keys) await send(source, request("KV/Put", [1, key], [2, key.repeat(QUOTA / 10)]));
}

async function fullStandby(source: Site): Promise<SourceAndStandby> {
  const pair = await following(source);
  await setQuota(pair, QUOTA);
  await put(source, "ABCDEFGHIJKL");
  await pair.standby.sleep(5000);
  await put(source, "M");
  await source.requireEventually(
    "the advice",
    () => pair.checker.storedProgress?.fault.includes("Raise its quota") === true,
  );
  return pair;
}

longTest.each([null, { mode: "revision", revisions: 1000 }] as const)(
  "I7: the history of a standby gives way to its quota, with the retention %j",
  (retention) =>
    atSite(1, async (source) => {
      const pair = await following(source);
      await setQuota(pair, QUOTA, retention);
      await put(source, "ABAB");
      await pair.catchUp();
      expect(standbyState(pair).store.compactedRevision).toBeLessThan(1);
      await put(source, "AB".repeat(12));
      await pair.catchUp();
      await source.sleep(1000);
      expect(standbyState(pair).store.byteLength).toBeLessThan(0.7 * QUOTA);
      expect([standbyState(pair).clusterInfo.alarms, pair.checker.bulkCopyCount]).toEqual([[], 1]);
    }),
);

longTest("each member of a standby accepts a compaction", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const { standby, checker } = pair;
    await put(source, "AAA");
    await pair.catchUp();
    for (const [at, machine] of standby.machines.entries()) {
      expect(await standby.call(machine, compactionRequest(2 + at))).not.toBeString();
      expect(checker.stateMachines.get(machine)?.store.compactedRevision).toBe(2 + at);
      expect(await standby.call(machine, compactionRequest(2))).toContain("has been compacted");
      expect(await standby.call(machine, compactionRequest(99))).toContain("future revision");
    }
  }),
);

longTest("a standby whose keys exceed the quota takes no snapshots, and goes on with a larger quota", () =>
  atSite(1, async (source) => {
    const pair = await fullStandby(source);
    const snapshots = pair.checker.storedProgress?.cost?.snapshots ?? NaN;
    await source.sleep(20_000);
    expect(standbyState(pair).clusterInfo.isOutOfSpace).toBeTrue();
    expect(pair.checker.storedProgress?.cost?.snapshots).toBe(snapshots);
    await setQuota(pair, 2 * QUOTA);
    await pair.catchUp();
    expect(standbyState(pair).clusterInfo.alarms).toEqual([]);
  }),
);

longTest("a full standby reloads a source that has shrunk, although its history exceeds the quota", () =>
  atSite(1, async (source) => {
    const pair = await fullStandby(source);
    await send(source, request("KV/DeleteRange", [1, "H"], [2, "Z"]));
    expect(await refusalOf(pair, async (parts) => void (await reloadStandbyFromSource(parts)))).toBe("");
    await put(source, "A");
    await pair.catchUp();
    expect(standbyState(pair).clusterInfo.alarms).toEqual([]);
    expect(standbyState(pair).store.byteLength).toBeLessThan(QUOTA);
  }),
);

longTest("a load after a missed compaction needs no quota for the keys that it replaces", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await setQuota(pair, QUOTA);
    await put(source, "ABCDEFGH");
    await pair.catchUp();
    await pair.endAgents();
    await put(source, "AB");
    await send(source, compactionRequest(standbyState(pair).revision + 2));
    await pair.catchUp();
    expect([standbyState(pair).clusterInfo.alarms, pair.checker.bulkCopyCount]).toEqual([[], 2]);
  }),
);
