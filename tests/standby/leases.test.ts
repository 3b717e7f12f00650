import { expect } from "bun:test";
import { leaseGrantRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { StandbyWriter } from "../../src/standby/claim.ts";
import { reconcileLeases, expireCachedTtls } from "../../src/standby/leases.ts";
import { connectSource } from "../../src/standby/source.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import { following, run } from "./simulated-pair.ts";

longTest("a remembered TTL does not replace that of a lease whose id was granted again", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await source.callEtcdApi(source.machines[0], leaseGrantRequest(1n, 900));
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    const remembered = new Map([[1n, 600]]);
    const hasSucceeded = await run(pair, async (parts) => {
      const standby = new StandbyClient(parts);
      using claim = await StandbyWriter.acquireWriteAccess(
        parts,
        standby,
        await standby.fetchStandbyStateOrFail(),
      );
      using link = await connectSource(parts.source, parts.clock);
      await reconcileLeases(link, claim, remembered);
    });
    expect([hasSucceeded, remembered.get(1n), pair.checker.isStandbyInSync]).toEqual([true, 900, true]);
  }),
);

longTest("Y6: the TTLs of 50,000 leases are asked for in turn, at most 100 in a second", () => {
  const known = new Map(
    Array.from({ length: 50_000 }, (_, at) => [0x694d_0000_0000_0000n + BigInt(at), 600]),
  );
  const waiting = new Set(known.keys());
  for (let fromMs = 1e12; fromMs < 1e12 + 600_000; fromMs += 60_000) {
    const kept = new Map(known);
    expireCachedTtls(kept, fromMs, fromMs + 60_000, 300_000);
    expect(known.size - kept.size).toBeLessThanOrEqual(6000);
    for (const id of waiting) if (!kept.has(id)) waiting.delete(id);
  }
  expect(waiting.size).toBe(0);
});
