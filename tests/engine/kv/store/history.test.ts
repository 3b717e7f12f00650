/** Histories of several pages. store-double.test.ts compares shorter ones with a second implementation. */
import { expect, test } from "bun:test";
import { Random } from "../../../../src/base/random.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { applyAll, machineAfter, machineFrom, sectionsOf } from "../machines.ts";
import { EVERY_KEY, put } from "../command-arbitrary.ts";
import { changesFrom, paceOf, rangeIn, tidy } from "../stores.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { longTest } from "../../../long-test.ts";

const CHANGES = 5000;

/** Some are the same as before, and some are long. */
function nextValue(random: Random, before: string): string {
  if (random.chance(0.7)) return before;
  if (random.chance(0.02)) return "x".repeat(random.int(50_000, 100_000));
  return `${random.int(0, 1000)}`.padStart(random.pick([1, 100]));
}

longTest("W3: each of thousands of changes can be read until it is compacted, also after restarts", () => {
  const random = new Random(7);
  let machine = new KvStateMachine();
  /** The changes in their order: the first one has revision 2. */
  const changes: (readonly [key: string, value: string])[] = [];
  const latest = new Map<string, string>();
  const check = (): void => {
    const { compactedRevision, revision } = machine.store;
    const first = Math.max(2, compactedRevision);
    const events = changesFrom(machine.store, first).map(({ key, value }) => [key, value]);
    expect(events).toEqual(changes.slice(first - 2).map(([key, value]) => [key, value]));
    for (let reads = 0; reads < 200; reads += 1) {
      const at = random.int(first, revision);
      const key = [...latest.keys()][random.int(0, latest.size - 1)] ?? "";
      const expected = changes.findLast(([changed], place) => changed === key && place <= at - 2)?.[1];
      const range = { ...EVERY_KEY, range: singleKeyRange(key), revision: at };
      expect([...rangeIn(machine.store, range).versions][0]?.value).toBe(expected);
    }
  };
  for (let n = 1; n <= CHANGES; n += 1) {
    // Some keys change so seldom that their former change was compacted.
    const key = random.chance(0.01) ? `rare ${random.int(0, 5)}` : `k${random.int(0, 10)}`;
    const value = nextValue(random, latest.get(key) ?? "");
    latest.set(key, value);
    changes.push([key, value]);
    applyAll(machine, [put(key, value)]);
    if (n % 1000 !== 0) continue;
    check();
    const revision = random.int(machine.store.compactedRevision + 1, machine.revision);
    applyAll(machine, [{ kind: "compact", revision, request: null, routed: null }]);
    tidy(machine.store);
    check();
    // A restart begins a new history.
    if (n % 3000 === 0) machine = machineFrom(sectionsOf(machine), machine.appliedIndex);
    check();
  }
});

longTest("W3: a key that got the same value many thousands of times can be read at each revision", () => {
  const machine = new KvStateMachine();
  const writes = 20_000;
  applyAll(
    machine,
    Array.from({ length: writes }, () => put("alive", "yes")),
  );
  for (const { store } of [machine, machineFrom(sectionsOf(machine), writes)]) {
    const { versions } = rangeIn(store, { ...EVERY_KEY, revision: 2 });
    expect([...versions]).toMatchObject([{ key: "alive", value: "yes", modRevision: 2 }]);
    expect(changesFrom(store, 2)).toHaveLength(writes);
  }
});

test("W3: a compaction frees what the changes of its revision have replaced, as in etcd", () => {
  const machine = new KvStateMachine();
  applyAll(machine, [
    put("k", "old"),
    put("k", "new"),
    { kind: "compact", revision: 3, request: null, routed: null },
  ]);
  const { store } = machine;
  tidy(store);
  expect(
    changesFrom(store, 0).map((change) => [change.value, store.history.previousVersionOf(change)]),
  ).toEqual([["new", null]]);
});

test("S5: a key that was put and deleted in the compacted revision keeps both changes in format 4", () => {
  const machine = new KvStateMachine();
  const { store } = machine;
  store.writer.put("k", "v", 0n);
  runAllSteps(store.writer.deleteRange(singleKeyRange("k"), paceOf(store), () => {}));
  store.writer.commitTransaction();
  store.compact(2);
  tidy(store);
  const copy = machineFrom(sectionsOf(machine), 1);
  expect(changesFrom(copy.store, 2).map(({ value }) => value)).toEqual(["v", null]);
});

test("V3: a key that was deleted in the compacted revision and created again has a former version in format 4, as 08cada9 demands", () => {
  const operation = { kind: "delete", range: singleKeyRange("k"), wantsFormer: false } as const;
  const ids = { request: null, routed: null };
  const machine = new KvStateMachine();
  applyAll(machine, [
    put("k", "old"),
    { kind: "operation", operation, ...ids },
    put("k", "new"),
    { kind: "compact", revision: 3, ...ids },
  ]);
  tidy(machine.store);
  const copy = machineFrom(sectionsOf(machine), 4);
  expect(changesFrom(copy.store, 3).map(({ value }) => value)).toEqual([null, "new"]);
  expect([copy.store.getAtRevision("k", 3), stateDigest(copy), sectionsOf(copy)]).toEqual([
    null,
    stateDigest(machine),
    sectionsOf(machine),
  ]);
});

test("W3: a change that a compaction has freed has no former version, though a reader still holds it", () => {
  const machine = machineAfter(["1", "2", "3", "4"].map((value) => put("k", value)));
  const { store } = machine;
  const held = changesFrom(store, 2);
  const formers = (): unknown[] =>
    held.map((change) => store.history.previousVersionOf(change)?.modRevision ?? null);
  expect(formers()).toEqual([null, 2, 3, 4]);
  store.compact(store.revision);
  tidy(store);
  expect(formers()).toEqual([null, null, null, null]);
});
