import { expect, test } from "bun:test";
import { convertBetweenRevisionAndTime } from "../../../../src/engine/kv/history/revision-time.ts";
import { isInFutureOrImplausiblyOld } from "../../../../src/engine/kv/history/time-search.ts";
import type { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { Stamped } from "./stamped.ts";

const START_MS = 1_800_000_000_000;
const [MINUTE_MS, HOUR_MS, YEARS_MS] = [60_000, 3_600_000, 1.6e11];

/** Revision N is written in minute N, by a clock with this error. */
function write(machine: Stamped, untilRevision: number, errorMs: number): void {
  for (let at = machine.revision + 1; at <= untilRevision; at++)
    machine.put("k", "", START_MS + at * MINUTE_MS + errorMs);
}

function ask({ store }: KvStateMachine, minute: number): string {
  const [timeMs, nowMs] = [START_MS + minute * MINUTE_MS + 1, START_MS + (store.revision + 1) * MINUTE_MS];
  const {
    outcome,
    revision,
    lastCandidate = "",
  } = runAllSteps(convertBetweenRevisionAndTime(store, { timeMs }, nowMs));
  return `${outcome} ${revision} ${lastCandidate}`.trim();
}

test.each([YEARS_MS, -YEARS_MS, -START_MS, HOUR_MS, -HOUR_MS])(
  "only the times of an error of %d ms are refused",
  (errorMs) => {
    for (const last of [11, 100]) {
      const machine = new Stamped(4);
      write(machine, 10, 0);
      write(machine, last, errorMs);
      for (const end of [last, last + 1, last + 70]) {
        write(machine, end, 0);
        for (let at = 2; at <= end; at++)
          expect(ask(machine, at)).toBe(at < 10 || at > last ? `found ${at}` : `ambiguous 10 ${last}`);
      }
      machine.compact(last);
      expect(ask(machine, last + 65)).toBe(`found ${last + 65}`);
    }
  },
);

test("the times between several jumps work", () => {
  const machine = new Stamped(4);
  const errors = [-START_MS, 0, YEARS_MS, 0, YEARS_MS, 2 * YEARS_MS, 0, -START_MS, YEARS_MS, -START_MS, 0];
  for (const [at, errorMs] of errors.entries()) write(machine, 10 * at + 10, errorMs);
  for (const [at, errorMs] of errors.entries())
    expect(ask(machine, 10 * at + 5)).toStartWith(errorMs === 0 ? `found ${10 * at + 5}` : "ambiguous");
});

test("a step back counts after its compaction", () => {
  const machine = new Stamped(4);
  write(machine, 10, 0);
  write(machine, 20, -YEARS_MS);
  write(machine, 30, 0);
  machine.compact(15);
  expect([5, 17, 25].map((at) => ask(machine, at))).toEqual(["compacted 15", "ambiguous 15 20", "found 25"]);
});

test("times that cluster version 3 has left in the future recover with version 4", () => {
  const machine = new Stamped(3);
  write(machine, 10, 0);
  write(machine, 11, YEARS_MS);
  write(machine, 20, 0);
  expect(machine.clusterTimeMs).toBeGreaterThan(START_MS + YEARS_MS);
  expect(ask(machine, 15)).toBe("ambiguous 10 20");
  machine.run({ kind: "clusterInfo", change: { kind: "version", version: 4 } }, 0);
  write(machine, 30, 0);
  expect([5, 15, 25].map((at) => ask(machine, at))).toEqual(["found 5", "ambiguous 10 20", "found 25"]);
});

test("a time before 2001 comes from a clock that has lost its time, and 0 is only unknown", () => {
  const times = [0, 1, Date.UTC(2001) - 1, Date.UTC(2001)];
  expect(times.map((timeMs) => isInFutureOrImplausiblyOld(timeMs, Date.UTC(2026)))).toEqual([
    false,
    true,
    true,
    false,
  ]);
});
