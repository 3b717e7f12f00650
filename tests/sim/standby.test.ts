import { expect, setDefaultTimeout } from "bun:test";
import { settingsFromSeed } from "../../src/sim/settings.ts";
import { simulate } from "../../src/sim/simulation.ts";
import { longTest } from "../long-test.ts";

/** Only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

longTest("Y1 to Y6: a simulated standby follows and takes over, in the same way every time", () => {
  const seed = 22;
  const settings = { ...settingsFromSeed(seed), servers: 1, faultPhaseUs: 1_000_000 };
  expect(settings.lifecycle).toContain("takeoverKilled");
  const { violation, hash } = simulate({ seed, settings });
  expect(violation).toBeNull();
  expect(simulate({ seed, settings }).hash).toBe(hash);
});
