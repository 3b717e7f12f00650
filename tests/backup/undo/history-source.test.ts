import { expect, test } from "bun:test";
import { mayBeSizeLimitError } from "../../../src/backup/undo/cluster-history-source.ts";
import {
  resolvePastPoint,
  startRevisionForChanges,
  type RevisionHistorySource,
} from "../../../src/backup/undo/history-source.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import type { RevisionTimeLookupResult } from "../../../src/engine/kv/history/history-types.ts";
import { STATUS } from "../../../src/net/grpc/status.ts";
import { grpcErrorWithReason, etcdError } from "../../../src/net/wire/etcd-errors.ts";

function pastWith(
  ofRevision: RevisionTimeLookupResult,
  ofTime: RevisionTimeLookupResult,
): RevisionHistorySource {
  const moment: RevisionHistorySource["lookUpRevisionTime"] = async (query) =>
    "revision" in query ? ofRevision : ofTime;
  return { kind: "cluster", lookUpRevisionTime: moment } as RevisionHistorySource;
}

const SINCE = { kind: "time", timeMs: 1000, zone: "UTC" } as const;
const UNKNOWN: RevisionTimeLookupResult = { outcome: "unknown", revision: 1009, timeMs: 5000 };

test("a history since a time is known to be compacted, also if the oldest revision has no time", async () => {
  const compacted: RevisionTimeLookupResult = { outcome: "compacted", revision: 1008, timeMs: 0 };
  expect(await startRevisionForChanges(pastWith(compacted, UNKNOWN), SINCE)).toEqual(compacted);
  const whole: RevisionTimeLookupResult = { outcome: "found", revision: 1, timeMs: 0 };
  expect(await startRevisionForChanges(pastWith(whole, UNKNOWN), SINCE)).toEqual(UNKNOWN);
});

test("a time between a restore and its first write is refused with the restored revision", async () => {
  const compacted: RevisionTimeLookupResult = { outcome: "compacted", revision: 1008, timeMs: 0 };
  for (const ofTime of [UNKNOWN, { outcome: "unknown", revision: 0, timeMs: 0 } as const]) {
    await expect(resolvePastPoint(pastWith(compacted, ofTime), SINCE)).rejects.toThrow(
      "Give a revision instead, such as 1008, the oldest that can be read",
    );
  }
});

test("seconds since 1970 that were taken for a revision are refused with their form", async () => {
  const past = pastWith({ outcome: "future", revision: 11, timeMs: 0 }, UNKNOWN);
  const find = (revision: number) =>
    resolvePastPoint(past, { kind: "revision", revision }, 1_772_373_999_000);
  await expect(find(1_772_373_900)).rejects.toThrow("For seconds since 1970, write @1772373900");
  await expect(find(12)).rejects.toThrow(/the newest is revision 11$/);
});

test("a transaction that a quota refuses is not split, which would apply a part of it", () => {
  const quota = grpcErrorWithReason("other", STATUS.resourceExhausted, "etcdserver: quota exceeded");
  const errors = [etcdError("request is too large"), quota].map(
    (cause) => new RaftKvError("invalidArgument", "reworded", { cause }),
  );
  expect(errors.map(mayBeSizeLimitError)).toEqual([true, false]);
});
