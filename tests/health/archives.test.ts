import { expect, test } from "bun:test";
import { mergeArchiveStatuses, archiveSummaryLine, archiveWarnings } from "../../src/health/archives.ts";
import { informationalClusterNotices, clusterProblems } from "../../src/health/problems.ts";
import { members } from "./fake-members.ts";

test.each([[{ proofAgeMs: 9000 }], [{}]])(
  "K7: the proof is that of the member whose lag is shown: %j",
  (proof) => {
    const archive = { name: "a", mayLagMore: false, intervalMs: 400, fault: "" };
    const latest = { ...archive, reportAgeMs: 10, lagMs: 0, proofAgeMs: 10 };
    const lagging = { ...archive, reportAgeMs: 200, lagMs: 300, ...proof };
    expect(mergeArchiveStatuses(members({ archives: [latest] }, { archives: [lagging] }))).toEqual([
      { ...lagging, reportAgeMs: 10 },
    ]);
  },
);

const HEALTHY = { name: "a", lagMs: 0, mayLagMore: false, intervalMs: 400, fault: "", reportAgeMs: 10 };
const GAPPED = { ...HEALTHY, gaps: "has a gap: G", reportAgeMs: 200 };

test.each([
  [{}, "up to date, but with a gap", "can be restored", []],
  [{ lagMs: 300 }, "300 ms behind, and with a gap", "can be restored", []],
  [
    { fault: "F" },
    "not known to be restorable, and with a gap",
    "is not known to be restorable",
    ["backupFailing"],
  ],
])("K2: a gap is a note, and only a present fault fails `check`: %j", (parts, text, latest, kinds) => {
  const all = members({ archives: [{ ...GAPPED, ...parts }] });
  expect(mergeArchiveStatuses(all).map(archiveSummaryLine)).toEqual([`${text} (a, no proof is known)`]);
  expect(informationalClusterNotices(all)).toEqual([
    `The archive a has a gap: G. Its latest state ${latest}.`,
  ]);
  expect(clusterProblems(all).map(({ kind }): string => kind)).toEqual(kinds);
});

test("K10: the warnings about a full archive point to the agent's log only if the agent is silent", () => {
  const fault = "is out of space (E). Free space there, or enlarge its disk or quota";
  const texts = (parts: Partial<typeof HEALTHY>) =>
    archiveWarnings({ ...HEALTHY, lagMs: 20_000, fault, ...parts }).map(([, text]) => text);
  const pointsToLog = expect.stringContaining("Read the log of its agent");
  expect(texts({})).toEqual([`The archive a ${fault}.`, "The archive a lacks the writes of the last 20 s."]);
  expect(texts({ reportAgeMs: 60_000 })).toEqual([pointsToLog, pointsToLog]);
  expect(texts({ fault: "F" })).toEqual([pointsToLog, pointsToLog]);
});

test("K2: a member that knows no gap hides no gap, and a member without recent reports prolongs none", () => {
  const gapsWith = (other: typeof GAPPED) =>
    mergeArchiveStatuses(members({ archives: [HEALTHY] }, { archives: [other] }))[0]?.gaps;
  expect([gapsWith(GAPPED), gapsWith({ ...GAPPED, reportAgeMs: 9000 })]).toEqual([GAPPED.gaps, undefined]);
});
