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
