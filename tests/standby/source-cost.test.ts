/** What the source is asked for when something goes wrong at the standby's side (Y6). */
import { expect } from "bun:test";
import { requireDefined } from "../../src/base/assert.ts";
import { RaftKvError } from "../../src/base/errors.ts";
import type { UsageLimit } from "../../src/engine/kv/limits.ts";
import { SET_LIMIT_RPC } from "../../src/net/wire/limit-codec.ts";
import type { SourceCost } from "../../src/net/wire/wire.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import type { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import {
  leaseGrantRequest,
  nativeRequest,
  etcdRequest,
  type SimEtcdRequest,
} from "../../src/sim/world/clients/etcd-messages.ts";
import { SourceRateLimiter } from "../../src/standby/rpc/budget.ts";
import type { StandbySyncDependencies } from "../../src/standby/dependencies.ts";
import { connectSource } from "../../src/standby/source.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import { following, replaceAgent, run, standbyState } from "./simulated-pair.ts";

const ALLOWANCE = { readBytesPerSecond: 1e6, maxThrottleDelayMs: 3_600_000, maxWatchBacklogBytes: 20_000 };

function startAgent(
  pair: SourceAndStandby,
  change: (parts: StandbySyncDependencies) => Partial<StandbySyncDependencies> = () => ({}),
): Promise<unknown> {
  return replaceAgent(pair, (parts) => ({
    ...parts,
    source: { ...parts.source, budget: new SourceRateLimiter(parts.clock, ALLOWANCE) },
    maxWriteBytes: 600,
    ...change(parts),
  }));
}

function costOf({ checker }: SourceAndStandby): SourceCost {
  return requireDefined(checker.storedNotes?.cost, "an agent has run");
}

function call(site: ClusterSite, what: SimEtcdRequest): Promise<void> {
  return site.requireEventually(
    what.method,
    async () => typeof (await site.callEtcdApi(site.machines[0], what)) !== "string",
  );
}

async function putMany(source: ClusterSite, count: number): Promise<void> {
  for (let at = 0; at < count; at++)
    await call(source, etcdRequest("KV/Put", [1, `app/${at}`], [2, "v".repeat(400)]));
}

async function behind(source: ClusterSite, revisions: number): Promise<SourceAndStandby> {
  const pair = await following(source);
  await pair.stopOrKillAgents();
  await putMany(source, revisions);
  return pair;
}

longTest.each([
  [2, 0],
  [40, 1],
])(
  "a standby that is %d revisions behind catches up under writes with %d snapshots, and no load",
  (revisions, snapshots) =>
    atSite(1, async (source) => {
      const pair = await behind(source, revisions);
      const [before, { snapshotLoadCount }] = [costOf(pair), pair.checker];
      const { revision } = standbyState(pair);
      await startAgent(pair);
      await source.requireEventually(
        "the agent has chosen its way",
        () => standbyState(pair).revision > revision,
      );
      for (let count = 0; count < 30; count++) await source.sleep(300).then(() => putMany(source, 1));
      await source.requireEventually("the standby catches up", () => pair.checker.isStandbyInSync);
      expect([costOf(pair).snapshots - before.snapshots, pair.checker.snapshotLoadCount]).toEqual([
        snapshots,
        snapshotLoadCount,
      ]);
    }),
);

longTest("an agent asks for no snapshot until it has disk space for one", () =>
  atSite(1, async (source) => {
    const pair = await behind(source, 40);
    const { snapshots } = costOf(pair);
    let freeBytes = 1000;
    await startAgent(pair, ({ createScratchFile }) => ({
      createScratchFile: (bytes = 0) =>
        bytes > freeBytes
          ? Promise.reject(new RaftKvError("diskFull", "no disk space"))
          : createScratchFile(),
    }));
    await source.sleep(10_000);
    expect([costOf(pair).snapshots, pair.checker.storedNotes?.fault]).toEqual([snapshots, "no disk space"]);
    freeBytes = Infinity;
    await source.requireEventually("the standby catches up", () => pair.checker.isStandbyInSync);
  }),
);

longTest("a snapshot is used even if the watch fails during its download", () =>
  atSite(1, async (source) => {
    const pair = await behind(source, 40);
    const { revision } = standbyState(pair);
    await startAgent(pair, ({ createScratchFile }) => ({
      createScratchFile: (bytes) =>
        bytes === undefined
          ? Promise.reject(new RaftKvError("diskFull", "no disk space for the backlog"))
          : putMany(source, 20).then(() => createScratchFile()),
    }));
    await source.pollUntil(() => standbyState(pair).revision >= revision + 60);
    expect(standbyState(pair).revision).toBe(revision + 60);
  }),
);

longTest("a new agent does not ask for all TTLs again", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await Promise.all(
      Array.from({ length: 300 }, (_, at) =>
        source.callEtcdApi(source.machines[0], leaseGrantRequest(BigInt(at + 1), 900)),
      ),
    );
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    const { calls } = costOf(pair);
    await startAgent(pair, () => ({ keyspaceComparisonIntervalMs: 300_000 }));
    await source.sleep(8000);
    expect(costOf(pair).calls - calls).toBeWithin(10, 200);
  }),
);

longTest.each<Partial<UsageLimit>>([
  { name: "app/", readBytesPerSecond: 5000 },
  { name: "", readBytesPerSecond: 5000 },
  { name: "", readsPerSecond: 3 },
])("an application does not wait for the agent under the limit %j", (limit) =>
  atSite(1, async (source) => {
    const pair = await behind(source, 40);
    // Reads of this key are exempt only while it is missing.
    await call(source, etcdRequest("KV/Put", [1, "health"], [2, "good"]));
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    await call(
      source,
      nativeRequest(SET_LIMIT_RPC, { scope: "prefix" as const, name: "", isDryRun: false, ...limit }),
    );
    await startAgent(pair, () => ({ keyspaceComparisonIntervalMs: 1000 }));
    const waits: number[] = [];
    await run(pair, async ({ clock }) => {
      for (; waits.length < 15; await source.sleep(700)) {
        const startMs = clock.nowMs();
        await call(source, etcdRequest("KV/Range", [1, "app/1"], [7, 1]));
        waits.push(clock.nowMs() - startMs);
      }
    });
    expect(Math.max(...waits)).toBeWithin(0, 200);
  }),
);

longTest("the limit of the user in the agent's certificate counts, and that of another user does not", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    for (const name of ["agent", "other"])
      await call(
        source,
        nativeRequest(SET_LIMIT_RPC, { scope: "user", name, isDryRun: false, readsPerSecond: 5 }),
      );
    let users: string[] = [];
    await run(pair, async (parts) => {
      using _ = await connectSource({ ...parts.source, certificateName: "agent" }, parts.clock);
      users = parts.source.budget.sourceRateLimits.map(({ user }) => user);
    });
    expect(users).toEqual(["agent"]);
  }),
);
