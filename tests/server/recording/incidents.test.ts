import { expect, test } from "bun:test";
import { Journal } from "../../../src/api/journal/journal.ts";
import { NO_CONNECTION_FLAGS } from "../../../src/health/command-text.ts";
import { incidentNotes, incidentWarnings } from "../../../src/health/incidents.ts";
import type { ServerStatus } from "../../../src/net/wire/wire.ts";
import { IncidentTracker } from "../../../src/server/recording/incidents.ts";
import { systemClock } from "../../../src/server/system.ts";

function member(timeOfDay: () => number) {
  const system = { clock: { ...systemClock, nowMs: () => 0 }, nowEpochMs: timeOfDay };
  const journal = new Journal({ ...system, memberId: 0, processId: "p", log: { info() {}, warn() {} } });
  const incidents = new IncidentTracker(journal, system);
  return { journal, incidents, status: () => ({ clusterId: "a", vitals: incidents.vitals }) as ServerStatus };
}

test("a rival is reported with all its addresses, and not as a claim", () => {
  const { incidents, status } = member(() => 0);
  incidents.recordCompetingCluster("b", [{ address: "x:1" }, { address: "y:1" }]);
  expect(incidentWarnings(status(), NO_CONNECTION_FLAGS)).toEqual([
    ["otherCluster", expect.stringMatching(/cluster b shares a former history with it.*x:1,y:1/)],
  ]);
});

test.each(["replacedCluster", "restored", "startedFromCopy"] as const)("%s is a note for a day", (kind) => {
  let nowMs = 0;
  const { journal, incidents, status } = member(() => nowMs);
  journal.storeLocally({ kind, text: "" });
  journal.storeLocally({ kind: "stopped", text: "" });
  incidents.loadFromJournal(0);
  expect(incidentNotes(status(), NO_CONNECTION_FLAGS)).toEqual([expect.stringContaining("missing")]);
  expect(incidentWarnings(status(), NO_CONNECTION_FLAGS)).toEqual([]);
  nowMs = 86_400_000;
  expect(incidentNotes(status(), NO_CONNECTION_FLAGS)).toEqual([]);
});
