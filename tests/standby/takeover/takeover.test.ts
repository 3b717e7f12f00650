import { expect } from "bun:test";
import { reloadStandbyFromSource } from "../../../src/standby/loading.ts";
import { StandbyClient } from "../../../src/standby/standby-client.ts";
import { Takeover } from "../../../src/standby/takeover/takeover.ts";
import { atSite } from "../../server/recording/simulated-site.ts";
import {
  following,
  interruptTakeover,
  lookalikeOf,
  onlyPlan,
  refusalOf,
  run,
  takeOver,
  withSource,
} from "../simulated-pair.ts";
import { longTest } from "../../long-test.ts";

longTest("Y5: a takeover refuses another address while the followed source runs", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const copy = lookalikeOf(source);
    expect(await refusalOf(pair, (parts) => onlyPlan(withSource(parts, copy)))).toEndWith(
      `not at ${copy}: give that as SOURCE`,
    );
    expect(await refusalOf(pair, onlyPlan)).toBe("");
  }),
);

longTest(
  "a takeover advises starting a stopped source, also if the standby has every write that it knows of",
  () =>
    atSite(1, async (source) => {
      const pair = await following(source);
      for (const machine of source.machines) machine.kill();
      expect(await refusalOf(pair, onlyPlan)).toContain(
        "may lack the last changes, so start the source again",
      );
    }),
);

longTest(
  "Y5: a takeover first compares an unproven standby, and once sealed it can finish without the source",
  () =>
    atSite(1, async (source) => {
      const pair = await following(source);
      await pair.stopOrKillAgents();
      await run(pair, reloadStandbyFromSource);
      expect(pair.checker.storedNotes?.equalMs).toBe(0);
      await interruptTakeover(pair);
      expect(pair.checker.storedNotes?.equalMs).toBeGreaterThan(0);
      for (const machine of source.machines) machine.kill();
      expect(await refusalOf(pair, takeOver)).toBe("");
    }),
);

longTest("a takeover succeeds if another one has finished since its plan", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await interruptTakeover(pair);
    for (const machine of source.machines) machine.kill();
    let result = "";
    const refusal = await refusalOf(pair, async (parts) => {
      using late = new Takeover(parts, new StandbyClient(parts), []);
      const plan = await late.plan();
      await takeOver(parts);
      result = await plan.run(() => {});
    });
    expect([refusal, result]).toEqual(["", "The standby has already taken over."]);
  }),
);
