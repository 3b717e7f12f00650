/** Histories of several blocks. store-double.test.ts compares shorter ones with a second implementation. */
import { expect, test } from "bun:test";
import { Random } from "../../../src/base/random.ts";
import { HistoryBlock } from "../../../src/engine/kv/history-block.ts";
import { singleKey } from "../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { applyAll, machineFrom, sectionsOf } from "./machines.ts";
import { EVERY_KEY, put } from "./command-arbitrary.ts";

const CHANGES = 5000;

/** Some are the same as before, and some fill a block. */
function nextValue(random: Random, before: string): string {
  if (random.chance(0.7)) return before;
  if (random.chance(0.02)) return "x".repeat(random.int(50_000, 100_000));
  return `${random.int(0, 1000)}`.padStart(random.pick([1, 100]));
}

test("W3: each of thousands of changes can be read until it is compacted, also after restarts", () => {
  const random = new Random(7);
  let machine = new KvStateMachine();
  /** The changes in their order: the first one has revision 2. */
  const changes: (readonly [key: string, value: string])[] = [];
  const latest = new Map<string, string>();
  const check = (): void => {
    const { compactedRevision, revision, history } = machine.store;
    const first = Math.max(2, compactedRevision);
    const events = [...history.from(first)].map(({ key, value }) => [key, value]);
    expect(events).toEqual(changes.slice(first - 2).map(([key, value]) => [key, value]));
    for (let reads = 0; reads < 200; reads += 1) {
      const at = random.int(first, revision);
      const key = [...latest.keys()][random.int(0, latest.size - 1)] ?? "";
      const expected = changes.findLast(([changed], place) => changed === key && place <= at - 2)?.[1];
      const range = { ...EVERY_KEY, range: singleKey(key), revision: at };
      const read = machine.range(range);
      expect(typeof read === "string" ? read : read.versions[0]?.value).toBe(expected);
    }
  };
  for (let n = 1; n <= CHANGES; n += 1) {
    // Some keys change so seldom that their former change is in a block that was dropped.
    const key = random.chance(0.01) ? `rare ${random.int(0, 5)}` : `k${random.int(0, 10)}`;
    const value = nextValue(random, latest.get(key) ?? "");
    latest.set(key, value);
    changes.push([key, value]);
    applyAll(machine, [put(key, value)]);
    if (n % 1000 !== 0) continue;
    check();
    const revision = random.int(machine.store.compactedRevision + 1, machine.revision);
    applyAll(machine, [{ kind: "compact", revision, request: null, routed: null }]);
    check();
    // A restart begins a new history.
    if (n % 3000 === 0) machine = machineFrom(sectionsOf(machine), machine.appliedIndex);
    check();
  }
});

test("W3: a key that got the same value many thousands of times can be read at each revision", () => {
  const machine = new KvStateMachine();
  const writes = 20_000;
  applyAll(
    machine,
    Array.from({ length: writes }, () => put("alive", "yes")),
  );
  const read = machine.range({ ...EVERY_KEY, revision: 2 });
  expect(read).toMatchObject({ versions: [{ key: "alive", value: "yes", modRevision: 2 }] });
  expect([...machine.store.history.from(2)]).toHaveLength(writes);
});

test("I3: a block takes 1,024 small changes, wherever in the history it begins", () => {
  const block = new HistoryBlock(5000, 1);
  while (block.hasRoomFor(1)) block.add(Buffer.of(1), 0, 1, 0);
  expect(block.end).toBe(6024);
});

test("W3: the oldest change that a compaction has left knows the version before it", () => {
  const machine = new KvStateMachine();
  applyAll(machine, [
    put("k", "old"),
    put("k", "new"),
    { kind: "compact", revision: 3, request: null, routed: null },
  ]);
  const { history } = machine.store;
  expect(Array.from(history.from(0), (change) => history.formerOf(change)?.value)).toEqual(["old"]);
});
