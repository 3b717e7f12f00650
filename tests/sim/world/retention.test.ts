/** A worker simulates thousands of seeds, so nothing may keep a finished simulation alive. */
import { expect, test } from "bun:test";
import { pauseUnlessAborted } from "../../../src/base/clock.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

const RUNS = 6;
const MAX_COLLECTIONS = 10;

/**
 * Runs the story several times, and returns whether most runs are freed. A leak keeps every run. The runtime may keep
 * one or two, through compiled code or a stale word on the stack.
 */
async function areRunsFreed(story: (site: ClusterSite) => Promise<void>): Promise<boolean> {
  const timelines: WeakRef<object>[] = [];
  for (let seed = 0; seed < RUNS; seed += 1) {
    await atSite(seed, (site) => {
      timelines.push(new WeakRef(site.network.environment.timeline));
      return story(site);
    });
  }
  for (let collections = 0; collections < MAX_COLLECTIONS; collections += 1) {
    // A WeakRef holds its target until the turn of the event loop in which it was used ends.
    await Bun.sleep(1);
    Bun.gc(true);
    if (timelines.filter((each) => each.deref() !== undefined).length <= RUNS / 2) return true;
  }
  return false;
}

async function beginToWait({ clock }: ClusterSite): Promise<void> {
  const stop = new AbortController();
  void pauseUnlessAborted(clock, 1000, AbortSignal.any([stop.signal])).then(() => stop.abort());
}

test("a simulation is freed although its members are still connected", async () => {
  expect(await areRunsFreed((site) => site.bootstrap())).toBe(true);
});

test("a simulation is freed although a process still waits for a combined signal", async () => {
  expect(await areRunsFreed(beginToWait)).toBe(true);
});

test("a combined signal takes the reason of the first signal that aborts", () =>
  atSite(1, async () => {
    const [first, second] = [new AbortController(), new AbortController()];
    const combined = AbortSignal.any([first.signal, second.signal]);
    expect(combined.aborted).toBe(false);
    second.abort("second");
    expect(AbortSignal.any([first.signal, second.signal]).reason).toBe("second");
    first.abort("first");
    expect(combined.reason).toBe("second");
  }));
