import { expect, test } from "bun:test";
import { revisionAfterLostWrites } from "../../../src/engine/kv/revision-jump.ts";

const NOW = Date.UTC(2027, 0, 5);
const [SECOND, YEAR] = [1000, 365 * 86_400_000];

test("B2: the revision for a time never changes, because a later release must jump beyond an earlier one", () => {
  expect(revisionAfterLostWrites(7, 0, NOW)).toBe(19_910_720_000_000);
});

test("B2: each restore lands above the earlier ones, whichever backup it takes", () => {
  const first = revisionAfterLostWrites(7, NOW - YEAR, NOW);
  const ofNewerBackup = revisionAfterLostWrites(first + 5, NOW + SECOND, NOW + 2 * SECOND);
  const again = revisionAfterLostWrites(first + 5, NOW + SECOND, NOW + 3 * SECOND);
  const ofOlderBackup = revisionAfterLostWrites(7, NOW - YEAR, NOW + 4 * SECOND);
  expect([ofNewerBackup - first, again - ofNewerBackup, ofOlderBackup - again]).toEqual([2e5, 1e5, 1e5]);
});

test("B2: a clock that is back in 1970 still skips a billion revisions", () => {
  expect(revisionAfterLostWrites(7, NOW, 5 * SECOND)).toBe(1_000_000_007);
});

test("B2: two restores differ also if the backup's revision is ahead of the clock", () => {
  const ahead = revisionAfterLostWrites(7, NOW, NOW + 10 * YEAR);
  const jumps = [1, 2].map((seconds) => revisionAfterLostWrites(ahead, NOW, NOW + seconds * SECOND) - ahead);
  expect(jumps).toEqual([1e9 + 1e5, 1e9 + 2e5]);
});
