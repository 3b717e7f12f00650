import { expect, test } from "bun:test";
import { ArchiveProgress, MAX_ARCHIVES } from "../../../../src/engine/node/feed/archive-progress.ts";
import { VirtualClock } from "../virtual-clock.ts";

test("one archive too many is refused, and the known ones still report", () => {
  const progress = new ArchiveProgress(new VirtualClock());
  const report = (n: number): boolean =>
    progress.tryRecordAgentReport({
      agentId: `agent ${n}`,
      archive: `archive ${n}`,
      archivedIndex: 0,
      neededIndex: 1,
    });
  for (let n = 0; n < MAX_ARCHIVES; n++) expect(report(n)).toBe(true);
  expect([report(MAX_ARCHIVES), report(0)]).toEqual([false, true]);
});

test("a delayed report makes a proof look younger only until its agent's next report", async () => {
  const clock = new VirtualClock();
  const progress = new ArchiveProgress(clock);
  const ageAfter = (agentId: string, proofAgeMs: number) => {
    progress.tryRecordAgentReport({ agentId, archive: "a", archivedIndex: 0, neededIndex: 1, proofAgeMs });
    return progress.statuses()[0]?.proofAgeMs;
  };
  expect(ageAfter("first", 100)).toBe(100);
  await clock.advance(400);
  expect(ageAfter("first", 4500)).toBe(4500);
  // Among several agents, the latest proof counts.
  expect([ageAfter("second", 9000), ageAfter("second", 50), ageAfter("first", 4500)]).toEqual([4500, 50, 50]);
});
