import { expect, test } from "bun:test";
import { parseRevisionOrTime, parseTzVariable } from "../../../src/backup/undo/past-point.ts";
import {
  resolvePastPoint,
  startRevisionForChanges,
  type RevisionHistorySource,
} from "../../../src/backup/undo/history-source.ts";
import { clockWarnings } from "../../../src/health/clocks.ts";
import type { RevisionTimeLookupResult } from "../../../src/engine/kv/history/history-types.ts";
import type { ServerStatus } from "../../../src/net/wire/wire.ts";

test.each([
  ["JST-9", "+09:00"],
  ["GMT+9", "-09:00"],
  ["<+0530>-5:30", "+05:30"],
  ["UTC0", "+00:00"],
  ["", "UTC"],
  [":Asia/Tokyo", "Asia/Tokyo"],
  ["/usr/share/zoneinfo/Asia/Tokyo", "Asia/Tokyo"],
  ["CET-1CEST,M3.5.0,M10.5.0/3", null],
  ["Asia/Tokio", null],
  ["+09:00", null],
  ["JST-99", null],
])("TZ=%s means %p", (tz, zone) => expect(parseTzVariable(tz)).toBe(zone));

test("an unknown zone refuses only the times that need it", () => {
  expect(() => parseRevisionOrTime("14:05", 0, null)).toThrow("$TZ");
  for (const text of ["7", "1h", "14:05 +09:00"]) expect(parseRevisionOrTime(text, 0, null)).not.toBeNull();
});

test.each<[Partial<RevisionTimeLookupResult>, string]>([
  [{ outcome: "ambiguous", lastCandidate: 7 }, "revisions 5 to 7"],
  [{ outcome: "future", clockMs: 1000 }, "the cluster has the time 1970"],
  [{ outcome: "found" }, "revisions 5 to 9"],
])("a time in doubt is refused: %j", async (answer, text) => {
  const later = { outcome: "found", revision: 9, timeMs: 2 * Date.now() };
  const past = {
    kind: "cluster",
    lookUpRevisionTime: (query) =>
      Promise.resolve("revision" in query ? later : { revision: 5, timeMs: 1, ...answer }),
  } as RevisionHistorySource;
  const point = { kind: "time", timeMs: Date.now() - 1000, zone: "UTC" } as const;
  await expect(resolvePastPoint(past, point)).rejects.toThrow(text);
  await expect(startRevisionForChanges(past, point)).rejects.toThrow(text);
});

test.each<[seconds: number[], callerMs: number | null, warnings: number[]]>([
  [[100, 101, 102], 103_000, [0, 0, 0]],
  [[100, 0, 100], null, [0, 1, 0]],
  [[900, 900, 100], 100_000, [1, 1, 0]],
  [[92, 92, 108], 100_000, [0, 0, 1]],
  [[0], 100_000, [1]],
  [[100 - 1e9], 100_000 - 1e12, [1]],
])("the clocks %j are compared with each other and with %p", (seconds, callerMs, warnings) => {
  const servers = seconds.map((each) => ({ timeOfDayMs: 1e12 + 1000 * each }) as ServerStatus);
  expect(servers.map((server) => clockWarnings(server, servers, callerMs && 1e12 + callerMs).length)).toEqual(
    warnings,
  );
});
