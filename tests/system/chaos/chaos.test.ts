/** A short run of what `make chaos` does for an hour. */
import { expect, setDefaultTimeout } from "bun:test";
import { PATIENT } from "../../harness/settings.ts";
import { chaosRun } from "./run.ts";
import { longTest } from "../../long-test.ts";

setDefaultTimeout(600_000);

longTest(
  "F4, F6, F7, L1, C1, C2, M4, P1: a cluster with faults of many kinds is linearizable and recovers",
  async () => {
    const result = await chaosRun({ seed: 5, minFaults: 10, minMs: 0, settings: PATIENT });
    expect(result.errors).toEqual([]);
  },
);
