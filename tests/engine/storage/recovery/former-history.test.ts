import { expect, test } from "bun:test";
import { NO_LINEAGE } from "../../../../src/engine/kv/state/lineage.ts";
import { mayHaveWritesMissingFromCluster } from "../../../../src/engine/storage/recovery/former-history.ts";

const FIRST = { index: 2, checksum: 7 };

test.each([
  ["has all entries", 20, [FIRST, { index: 11, checksum: 8 }], false, false],
  ["parts at the last entry", 20, [FIRST, { index: 10, checksum: 8 }], true, true],
  ["parts, and is shorter", 8, [FIRST, { index: 5, checksum: 8 }], true, true],
  ["is behind", 9, [FIRST], true, false],
  ["has forgotten the waypoint", 20, [{ index: 11, checksum: 8 }], true, false],
])("P15: old files with 10 entries, if the cluster %s", (_, appliedIndex, waypoints, ofFormer, ofSame) => {
  const state = { appliedIndex, lineage: { ...NO_LINEAGE, samples: waypoints } };
  expect(
    mayHaveWritesMissingFromCluster(
      { requiresLineageMatch: true, lastIndexToCompareWithCluster: 10, lineageSamples: [FIRST] },
      state,
    ),
  ).toBe(ofFormer);
  expect(
    mayHaveWritesMissingFromCluster(
      { requiresLineageMatch: false, lastIndexToCompareWithCluster: 10, lineageSamples: [FIRST] },
      state,
    ),
  ).toBe(ofSame);
});
