import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import {
  readArchivedHistory,
  writeLogObject,
  writeMarker,
} from "../../../src/backup/archive/archive-objects.ts";
import { ArchiveHistorySource } from "../../../src/backup/archive/archive-history-source.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import type { ArchiveReadContext } from "../../../src/backup/archive/replay.ts";
import { alter, memoryArchive, put, SampleCluster, START_MS, tenPuts } from "./sample-archive.ts";
import { findIndexRangeAtTime } from "../../../src/backup/archive/times.ts";
import { noop } from "../../engine/storage/sample-log.ts";
import { longTest } from "../../long-test.ts";

const YEARS_MS = 1.6e11;

/** Entry N is written in second N, and makes revision N + 1. The clock is wrong for the entries 5 and 6, of 13. */
async function jumped(version: number, errorMs: number, objectEntries: number) {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store, "one", START_MS, version);
  const logs: string[] = [];
  for (let at = 1; at <= 13; at++) {
    cluster.idle(at === 5 ? errorMs : at === 7 ? -errorMs : 0).write(put("k", `${at}`));
    if (at === 1 || (objectEntries < 12 && at % 5 === 0)) await cluster.base();
    if (at > 1 && (at - 1) % objectEntries === 0) logs.push(await cluster.log(at - objectEntries + 1));
  }
  return { raw, logs, store, scratchDirectory: tmpdir(), wallMs: () => START_MS + 60_000 };
}

async function restored(reading: ArchiveReadContext, second: number): Promise<string> {
  try {
    await using state = await openArchivedState(reading, null, {
      kind: "time",
      timeMs: START_MS + 1000 * second + 1,
    });
    return `gives ${state.replay.appliedPosition.revision}.`;
  } catch (error) {
    return String(error);
  }
}

longTest.each(
  [3, 4].flatMap((version) =>
    [YEARS_MS, -START_MS, 3_600_000, -3_600_000].map((ms) => [version, ms] as const),
  ),
)("version %d: only the times of an error of %d ms are refused", async (version, errorMs) => {
  for (const objectEntries of [1, 3, 12]) {
    const reading = await jumped(version, errorMs, objectEntries);
    await using past = new ArchiveHistorySource(
      reading,
      await readArchivedHistory(reading.store, "one"),
      () => {},
    );
    for (const at of [1, 3, 4, 6, 7, 12]) {
      const isDoubted = at >= 4 && at <= 6;
      expect(await restored(reading, at)).toContain(isDoubted ? "revisions 5 to 7" : `gives ${at + 1}.`);
      expect(await past.lookUpRevisionTime({ timeMs: START_MS + 1000 * at + 1 })).toMatchObject(
        isDoubted
          ? { outcome: "ambiguous", revision: 5, lastCandidate: 7 }
          : { outcome: "found", revision: at + 1 },
      );
    }
    expect(await restored(reading, 0)).toContain("cannot be restored");
    expect(await restored(reading, 14)).toContain("the archive ends");
  }
});

test("a step back between two long pauses leaves both of its sides in doubt", async () => {
  const reading = { ...(await jumped(4, 3_600_000, 3)), wallMs: () => START_MS + 86_400_000 };
  expect(await restored(reading, 8)).toContain("revisions 5 to 14");
});

test("after a jump, a time in a damaged object is refused", async () => {
  const reading = await jumped(4, YEARS_MS, 1);
  for (const entry of [9, 12]) alter(reading.raw, reading.logs[entry - 2] ?? "");
  for (const at of [8, 9, 11, 12]) expect(await restored(reading, at)).not.toStartWith("gives");
  for (const at of [7, 10]) expect(await restored(reading, at)).toBe(`gives ${at + 1}.`);
});

test("a cluster with a jump does not answer for its successor", async () => {
  const reading = await jumped(4, YEARS_MS, 3);
  const next = new SampleCluster(reading.store, "two", START_MS + 30_000);
  await next.write(put("k", "")).base();
  await next.write(put("k", ""), put("k", "")).log(2);
  expect([await restored(reading, 8), await restored(reading, 32)]).toEqual(["gives 9.", "gives 3."]);
});

async function entriesAtSecond({ store }: Pick<ArchiveReadContext, "store">, second: number) {
  return findIndexRangeAtTime(
    store,
    await readArchivedHistory(store, "one"),
    START_MS + 1000 * second,
    START_MS + 60_000,
    new Map(),
  );
}

test("without a jump, a time is found by the names and one object", async () => {
  const { raw, store } = memoryArchive();
  const { logs } = await tenPuts(store);
  expect([await entriesAtSecond({ store }, 1), await entriesAtSecond({ store }, 5)]).toEqual([null, null]);
  expect(raw.callLog.filter((call) => call.startsWith("get"))).toEqual([`get ${logs[1]}`]);
});

test("after a jump, the archive ends with its last entry, and is in doubt at a gap or a lost end", async () => {
  const reading = await jumped(4, YEARS_MS, 1);
  expect(await entriesAtSecond(reading, 13)).toEqual({
    first: 13,
    last: 13,
    isUnambiguous: true,
    endMs: START_MS + 13_000,
  });
  expect(await entriesAtSecond(reading, 0)).toMatchObject({ first: 0, isUnambiguous: true });
  await using past = new ArchiveHistorySource(
    reading,
    await readArchivedHistory(reading.store, "one"),
    () => {},
  );
  expect(await past.lookUpRevisionTime({ timeMs: START_MS })).toMatchObject({
    outcome: "unknown",
    revision: 2,
  });
  await writeMarker(reading.store, { kind: "quiet", clusterId: "one", index: 14, timeMs: START_MS });
  expect(await entriesAtSecond(reading, 13)).toMatchObject({ isUnambiguous: false });
  await reading.store.delete(reading.logs[7] ?? "");
  expect(await entriesAtSecond(reading, 8)).toMatchObject({ first: 8, last: 10, isUnambiguous: false });
  expect(await entriesAtSecond(reading, 10)).toMatchObject({ first: 10, last: 10, isUnambiguous: true });
});

test("a later object without times does not hide a step back in an object of release 0.3", async () => {
  const reading = await jumped(3, -3_600_000, 12);
  await writeLogObject(reading.store, {
    clusterId: "one",
    entries: [noop(14, 2)],
    revision: 14,
    firstTimeMs: 0,
    timeMs: START_MS + 13_000,
  });
  expect(await restored(reading, 5)).toContain("revisions 5 to 7");
});
