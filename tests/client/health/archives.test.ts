import { expect, test } from "bun:test";
import { archivesOf, archiveWarnings } from "../../../src/client/health/archives.ts";
import type { MemberStatus } from "../../../src/net/wire/wire.ts";
import { members } from "./fake-members.ts";

test.each([
  [3, ""],
  [4, "backupFailing"],
])(
  "K7: at cluster version %d, an agent that makes no proofs causes the warning %p",
  (clusterVersion, kind) => {
    const member = { server: { clusterVersion, backupLagMs: 0 } } as MemberStatus;
    const warnings = archivesOf([member]).flatMap((each) => archiveWarnings(each));
    expect(warnings.map(([each]) => each).join()).toBe(kind);
  },
);

test.each([[{ proofAgeMs: 9000 }], [{}]])(
  "K7: the proof is that of the member whose lag is shown: %j",
  (proof) => {
    const archive = { name: "a", mayLagMore: false, intervalMs: 400, fault: "" };
    const latest = { ...archive, reportAgeMs: 10, lagMs: 0, proofAgeMs: 10 };
    const lagging = { ...archive, reportAgeMs: 200, lagMs: 300, ...proof };
    expect(archivesOf(members({ archives: [latest] }, { archives: [lagging] }))).toEqual([
      { ...lagging, reportAgeMs: 10 },
    ]);
  },
);

test("K7: an accepted loss that a member of release 0.4 lists is no archive", () => {
  const archive = { name: "a", lagMs: 0, mayLagMore: false, intervalMs: 0, fault: "" };
  const archives = [archive, { ...archive, name: "accepted-loss:c.1" }];
  expect(archivesOf(members({ archives: [archive] }, { archives }))).toEqual([archive]);
});
