import { drainMicrotasks } from "bun:jsc";
import { requireDefined } from "../../../src/base/assert.ts";
import { Random } from "../../../src/base/random.ts";
import { FaultCounter } from "../../../src/sim/faults/fault-kinds.ts";
import { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

/** Runs a story about whole members in virtual time. */
export async function atSite(
  seed: number,
  story: (site: ClusterSite) => Promise<void>,
  settings = settingsFromSeed(1),
  members = 3,
) {
  const timeline = new Timeline();
  const { promise, resolve, reject: fail } = Promise.withResolvers<void>();
  const faults = new FaultCounter(timeline);
  const site = new ClusterSite(
    {
      timeline,
      faultCounter: faults,
      fail,
      settings,
      random: new Random(seed, 2),
      recordTraceEvent: () => {},
    },
    members,
  );
  site.clock.run(() => story(site)).then(resolve, fail);
  for (drainMicrotasks(); Bun.peek.status(promise) === "pending"; drainMicrotasks())
    requireDefined(timeline.advanceToNextAction(), "the test always has a timer")();
  site.close();
  await promise;
}
