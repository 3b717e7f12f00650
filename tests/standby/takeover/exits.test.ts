import { expect, test } from "bun:test";
import { StandbyWriter } from "../../../src/standby/claim.ts";
import { reloadStandbyFromSource } from "../../../src/standby/loading.ts";
import { StandbyClient } from "../../../src/standby/standby-client.ts";
import { planTakeoverOfLostSource } from "../../../src/standby/takeover/exits.ts";
import { atSite } from "../../server/recording/simulated-site.ts";
import { following, prepareRollback, refusalOf, run, standbyState } from "../simulated-pair.ts";
import { longTest } from "../../long-test.ts";

longTest(
  "a takeover without the source bumps past the revisions of every history that the standby has replaced",
  () =>
    atSite(1, async (source) => {
      const pair = await following(source);
      await pair.stopOrKillAgents();
      const rollBack = prepareRollback(pair);
      for (let count = 0; count < 5; count++)
        await source.requireEventually("a key", () => pair.workload.putPermanentKey());
      await pair.waitForStandbyCatchUp();
      const highest = standbyState(pair).revision;
      await pair.stopOrKillAgents();
      await rollBack();
      // The second load replaces a history that is shorter than the first one.
      expect([await run(pair, reloadStandbyFromSource), await run(pair, reloadStandbyFromSource)]).toEqual([
        true,
        true,
      ]);
      expect(standbyState(pair).revision).toBeLessThan(highest);

      for (const machine of source.machines) machine.kill();
      pair.checker.isDataLossAccepted = true;
      await run(pair, async (parts) =>
        (await planTakeoverOfLostSource(parts, new StandbyClient(parts))).run(() => {}),
      );
      await pair.standby.learnClusterIdFrom(pair.standby.machines[0]);
      expect(standbyState(pair).revision).toBeGreaterThan(highest + 1_000_000_000);
    }),
);

test("a takeover without the source succeeds although the agent renews its claim at that moment", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await pair.stopOrKillAgents();
    for (const machine of source.machines) machine.kill();
    pair.checker.isDataLossAccepted = true;
    const refusal = await refusalOf(pair, async (parts) => {
      const standby = new StandbyClient(parts);
      const plan = await planTakeoverOfLostSource(parts, standby);
      const read = standby.fetchStandbyState.bind(standby);
      standby.fetchStandbyState = async () => {
        standby.fetchStandbyState = read;
        const reply = await read();
        await (
          await StandbyWriter.acquireWriteAccess(parts, standby, reply.state)
        ).saveNotesAndReleaseWriteAccess();
        return reply;
      };
      await plan.run(() => {});
    });
    expect(refusal).toBe("");
    await pair.standby.learnClusterIdFrom(pair.standby.machines[0]);
    expect(standbyState(pair).clusterInfo.standby?.isOpen).toBeTrue();
  }));

longTest("a takeover without the source is refused if the agent has reached the source since the plan", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await pair.stopOrKillAgents();
    for (const machine of source.machines) machine.kill();
    pair.checker.isDataLossAccepted = true;
    const refusal = await refusalOf(pair, async (parts) => {
      const plan = await planTakeoverOfLostSource(parts, new StandbyClient(parts));
      for (const machine of source.machines) machine.start();
      await pair.waitForStandbyCatchUp();
      for (const machine of source.machines) machine.kill();
      await plan.run(() => {});
    });
    expect(refusal).toContain("still reaches it");
  }),
);
