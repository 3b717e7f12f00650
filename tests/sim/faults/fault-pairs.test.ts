import { expect, test } from "bun:test";
import {
  FaultCounter,
  FAULT_PAIRS_TO_COVER,
  RANDOM_FAULTS,
  type FaultPair,
} from "../../../src/sim/faults/fault-kinds.ts";
import { engineSettingsFromSeed } from "../../../src/sim/settings.ts";

test("faults form a pair if one follows the other within half a second, in either order", () => {
  const timeline = { nowUs: 0 };
  const faults = new FaultCounter(timeline);
  faults.increment("stop");
  faults.increment("messageLost");
  timeline.nowUs = 500_000;
  faults.increment("partition");
  faults.increment("partition");
  timeline.nowUs = 900_000;
  faults.increment("snapshotTaken");
  expect(new Set(faults.overlappingPairs)).toEqual(
    new Set(["partition + stop", "partition + snapshotTaken"]),
  );
  expect(FAULT_PAIRS_TO_COVER).toContainValues([...faults.overlappingPairs]);
});

test("in 300 seeds, any two random faults can begin together in at least 20", () => {
  const counts = new Map<FaultPair, number>();
  for (let seed = 1; seed <= 300; seed += 1) {
    const { faults, faultsAtOnce } = engineSettingsFromSeed(seed);
    if (faultsAtOnce === 1) continue;
    for (const [i, first] of faults.entries()) {
      for (const second of faults.slice(i + 1)) {
        const pair = `${first} + ${second}` as const;
        counts.set(pair, (counts.get(pair) ?? 0) + 1);
      }
    }
  }
  expect(counts.size).toBe((RANDOM_FAULTS.length * (RANDOM_FAULTS.length - 1)) / 2);
  expect(Math.min(...counts.values())).toBeGreaterThanOrEqual(20);
});
