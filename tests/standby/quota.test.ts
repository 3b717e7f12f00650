/** A standby with a storage quota, in virtual time. */
import { expect } from "bun:test";
import { defaultConfig, type Config } from "../../src/base/config/config.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import type { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import {
  compactionRequest,
  etcdRequest,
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
      tracksUsageStatistics: false,
      slowCallThresholds: { callMs: Infinity, applyMs: Infinity },
      retention,
      space: { ...config.space, quotaBytes },
    };
    machine.start();
  }
}

function send(site: ClusterSite, change: SimEtcdRequest): Promise<void> {
  return site.requireEventually(
    change.method,
    async () => typeof (await site.callEtcdApi(site.machines[0], change)) !== "string",
  );
}

/** Each value takes a tenth of the quota. */
async function put(source: ClusterSite, keys: string): Promise<void> {
  for (const key of keys) await send(source, etcdRequest("KV/Put", [1, key], [2, key.repeat(QUOTA / 10)]));
}

async function fullStandby(source: ClusterSite): Promise<SourceAndStandby> {
  const pair = await following(source);
  await setQuota(pair, QUOTA);
  await put(source, "ABCDEFGHIJKL");
  await pair.standby.sleep(5000);
  await put(source, "M");
  await source.requireEventually(
    "the advice",
    () => pair.checker.storedNotes?.fault.includes("Raise its quota") === true,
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
      await pair.waitForStandbyCatchUp();
      expect(standbyState(pair).store.compactedRevision).toBeLessThan(1);
      await put(source, "AB".repeat(12));
      await pair.waitForStandbyCatchUp();
      await source.sleep(1000);
      expect(standbyState(pair).store.liveAndHistoryBytes).toBeLessThan(0.7 * QUOTA);
      expect([standbyState(pair).clusterInfo.alarms, pair.checker.snapshotLoadCount]).toEqual([[], 1]);
    }),
);

longTest("each member of a standby accepts a compaction", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const { standby, checker } = pair;
    await put(source, "AAA");
    await pair.waitForStandbyCatchUp();
    for (const [at, machine] of standby.machines.entries()) {
      expect(await standby.callEtcdApi(machine, compactionRequest(2 + at))).not.toBeString();
      expect(checker.stateMachines.get(machine)?.store.compactedRevision).toBe(2 + at);
      expect(await standby.callEtcdApi(machine, compactionRequest(2))).toContain("has been compacted");
      expect(await standby.callEtcdApi(machine, compactionRequest(99))).toContain("future revision");
    }
  }),
);

longTest("a standby whose keys exceed the quota takes no snapshots, and goes on with a larger quota", () =>
  atSite(1, async (source) => {
    const pair = await fullStandby(source);
    const snapshots = pair.checker.storedNotes?.cost?.snapshots ?? NaN;
    await source.sleep(20_000);
    expect(standbyState(pair).clusterInfo.hasOutOfSpaceAlarm).toBeTrue();
    expect(pair.checker.storedNotes?.cost?.snapshots).toBe(snapshots);
    await setQuota(pair, 2 * QUOTA);
    await pair.waitForStandbyCatchUp();
    expect(standbyState(pair).clusterInfo.alarms).toEqual([]);
  }),
);

longTest("a full standby reloads a source that has shrunk, although its history exceeds the quota", () =>
  atSite(1, async (source) => {
    const pair = await fullStandby(source);
    await send(source, etcdRequest("KV/DeleteRange", [1, "H"], [2, "Z"]));
    expect(await refusalOf(pair, async (parts) => void (await reloadStandbyFromSource(parts)))).toBe("");
    await put(source, "A");
    await pair.waitForStandbyCatchUp();
    expect(standbyState(pair).clusterInfo.alarms).toEqual([]);
    expect(standbyState(pair).store.liveAndHistoryBytes).toBeLessThan(QUOTA);
  }),
);

longTest("a load after a missed compaction needs no quota for the keys that it replaces", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await setQuota(pair, QUOTA);
    await put(source, "ABCDEFGH");
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    await put(source, "AB");
    await send(source, compactionRequest(standbyState(pair).revision + 2));
    await pair.waitForStandbyCatchUp();
    expect([standbyState(pair).clusterInfo.alarms, pair.checker.snapshotLoadCount]).toEqual([[], 2]);
  }),
);
