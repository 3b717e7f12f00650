import { expect, test } from "bun:test";
import { createLabelerShowingIds } from "../../src/health/naming.ts";
import { distanceNotes, sicknessWarnings } from "../../src/health/placement.ts";
import type { MemberStatus, ServerStatus } from "../../src/net/wire/wire.ts";

test.each([
  [[1, 1, 1], []],
  [[150, 250, 200], []],
  [[30, 100, 70], []],
  [[100, 100, 1], ["Server 0 is distant"]],
])("E19: the round trips %j give the notes %j", (trips, expected) => {
  const members = [0, 1, 2].map((id) => {
    const others = [0, 1, 2].filter((other) => other !== id);
    const roundTrips = others.map((other) => ({
      id: other,
      timeUs: 1000 * (trips[id + other - 1] as number),
    }));
    return { id, name: "", server: { roundTrips } } as unknown as MemberStatus;
  });
  const notes = distanceNotes(members, createLabelerShowingIds(members));
  expect(notes.map((note) => note.split(":")[0])).toEqual(expected);
});

test.each([
  [{ pauseMs: 30 }, []],
  [{ pauseMs: 140 }, ["pausing"]],
  [{ pauseMs: 0, pauseAsLeaderMs: 38 }, ["pausing"]],
  [{ narrowLinkBytesPerSecond: 125_000 }, ["linkNarrow"]],
  [null, []],
])("E19: the vitals %j give the warnings %j", (vitals, kinds) => {
  const warnings = sicknessWarnings({ vitals } as ServerStatus);
  expect(warnings.map(([kind]) => String(kind))).toEqual(kinds);
});
