import { expect, test } from "bun:test";
import { crc32c } from "../../src/base/crc/crc32c.ts";
import type { Command } from "../../src/engine/kv/commands/command.ts";
import { keyIndexHash } from "../../src/engine/kv/state/index-hash.ts";
import { runAllSteps, WorkBudget } from "../../src/engine/kv/steps.ts";
import { keyBucketEntries } from "../../src/etcd-files/key-entries.ts";
import { computeEtcdHashKv } from "../../src/etcd-files/key-hash.ts";
import { put, putMany } from "../engine/kv/command-arbitrary.ts";
import { applyAll, machineAfter } from "../engine/kv/machines.ts";
import { tidy } from "../engine/kv/stores.ts";

const NO_IDS = { request: null, routed: null };

function deletion(start: string, end: string): Command {
  return {
    kind: "operation",
    operation: { kind: "delete", range: { start, end }, wantsFormer: false },
    ...NO_IDS,
  };
}

const LOG = [
  put("a", "1"),
  put("b", "2"),
  putMany([
    ["d", "4"],
    ["c", "3"],
  ]),
  put("a", "5"),
  deletion("b", "b\0"),
  put("e", ""),
  deletion("a", "z"),
  put("f", "6"),
  putMany([
    ["h", "4"],
    ["g", "3"],
  ]),
];

/** The numbers are those of etcd 3.7.4 and its etcdutl after the same calls. */
test.each([
  [0, { 1: 1084519789, 2: 2587454935, 4: 333894906, 6: 2364603430, 8: 2669082907, 9: 244928144 }],
  [3, { 3: 1827592406, 4: 333894906, 6: 570931227, 8: 2669082907, 10: 4275562116 }],
  [8, { 8: 1084519789, 9: 4144266573, 10: 3582944510 }],
])("after a compaction to %d, the hash is etcd's, whatever is freed meanwhile", (revision, expected) => {
  const machine = machineAfter(LOG);
  const { store } = machine;
  applyAll(machine, [{ kind: "compact", revision, ...NO_IDS }]);
  const begun = Object.keys(expected).map((at) => computeEtcdHashKv(machine, Number(at), new WorkBudget(1)));
  const first = begun.map((steps) => steps.next());
  applyAll(machine, [put("f", "7"), { kind: "compact", revision: 11, ...NO_IDS }]);
  tidy(store);
  const hashes = begun.map((steps, at) => first[at]?.value ?? runAllSteps(steps));
  expect(hashes).toEqual(Object.values(expected));
  expect(store.segments.pins.size).toBe(0);
});

test("the hash of the index tells every change of a key, but not what is freed", () => {
  const many = putMany(Array.from({ length: 150 }, (_, n) => [`k${n}`, "v"] as const));
  const hashAfter = (...last: Command[]): number => {
    const machine = machineAfter([...LOG, many, ...last]);
    tidy(machine.store);
    return runAllSteps(keyIndexHash(machine, machine.revision, new WorkBudget(7)));
  };
  const changes = ["f", "k7", "k99", "z"].flatMap((key) => [put(key, "1"), put(key, "2")]);
  expect(new Set(changes.map((change) => hashAfter(change))).size).toBe(changes.length);
  expect(hashAfter({ kind: "compact", revision: 11, ...NO_IDS })).toBe(hashAfter());
});

test("the hash of long runs is that of their entries one by one", () => {
  const machine = machineAfter(
    [5000, 30_000, 70_001, 600_000, 3].map((length) => put("a", "v".repeat(length))),
  );
  let expected = crc32c(Buffer.from("key"));
  for (const entry of keyBucketEntries(machine.openFrozenViewOfStore(), new Uint32Array(0))) {
    const bytes = Buffer.alloc(entry.keyByteLength + entry.valueByteLength);
    entry.writeKey(bytes, 0);
    entry.writeValue(bytes, entry.keyByteLength);
    expected = crc32c(bytes, expected);
  }
  expect(runAllSteps(computeEtcdHashKv(machine, machine.revision, new WorkBudget(1)))).toBe(expected);
});
