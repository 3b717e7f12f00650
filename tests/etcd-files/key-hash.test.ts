import { expect, test } from "bun:test";
import type { Command } from "../../src/engine/kv/commands/command.ts";
import { complete, Pace } from "../../src/engine/kv/steps.ts";
import { keyHash } from "../../src/etcd-files/key-hash.ts";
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
  const begun = Object.keys(expected).map((at) => keyHash(machine, Number(at), new Pace(1)));
  const first = begun.map((steps) => steps.next());
  applyAll(machine, [put("f", "7"), { kind: "compact", revision: 11, ...NO_IDS }]);
  tidy(store);
  const hashes = begun.map((steps, at) => first[at]?.value ?? complete(steps));
  expect(hashes).toEqual(Object.values(expected));
  expect(store.segments.pins.size).toBe(0);
});
