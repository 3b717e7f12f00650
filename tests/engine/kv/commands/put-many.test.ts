import { expect, test } from "bun:test";
import { nativePutsOf } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { put, putMany } from "../command-arbitrary.ts";
import { entriesOf, machineAfter, machineFrom, sectionsOf } from "../machines.ts";

const request = [1, 1] as const;

function results(commands: readonly (ReturnType<typeof put> | ReturnType<typeof putMany>)[]): string[] {
  const machine = new KvStateMachine();
  return commands.map((command, i) => machine.apply(i + 1, command).kind);
}

test("all writes of a batch take effect with its log entry, and the last write to a key wins", () => {
  const batch = putMany([
    ["a", "1"],
    ["b", "2"],
    ["a", "3"],
  ]);
  const machine = machineAfter([put("b", "0"), batch]);
  expect(entriesOf(machine)).toEqual([
    ["a", "3"],
    ["b", "2"],
  ]);
  expect(machine.appliedIndex).toBe(2);
});

test("C1: a batch with the same request ids and writes is applied once", () => {
  const batch = putMany(
    [
      ["a", "1"],
      ["b", "2"],
    ],
    { request },
  );
  expect(results([batch, batch, batch])).toEqual(["applied", "repeated", "repeated"]);
});

test("C1: a batch with the same request ids but other writes, or another order, is applied", () => {
  const names = { request };
  const commands = [
    putMany(
      [
        ["a", "1"],
        ["b", "2"],
      ],
      names,
    ),
    putMany(
      [
        ["b", "2"],
        ["a", "1"],
      ],
      names,
    ),
    putMany([["a", "1"]], names),
    putMany(
      [
        ["a", "1b"],
        ["", "2"],
      ],
      names,
    ),
    put("a", "1", names),
    putMany([["a", "1"]], names),
    putMany(
      [
        ["a", "1"],
        ["b", "2"],
      ],
      names,
    ),
  ];
  expect(results(commands)).toEqual(commands.map(() => "applied"));
});

test("C1: a batch that a frontend sends twice is applied once", () => {
  const batch = putMany(
    [
      ["a", "1"],
      ["b", "2"],
    ],
    { routed: [7, 1, 1] },
  );
  const machine = machineAfter([batch, put("a", "later")]);
  expect(machine.apply(3, batch).kind).toBe("repeated");
  expect(machine.get("a")).toBe("later");
});

test("C1, C2: an expired batch changes nothing", () => {
  const machine = new KvStateMachine(1);
  for (const n of [2, 3]) machine.apply(n - 1, putMany([["a", `${n}`]], { routed: [7, n, 1] }));
  const writes = [
    ["a", "1"],
    ["b", "1"],
  ] as const;
  expect(machine.apply(3, putMany(writes, { routed: [7, 1, 1] })).kind).toBe("expired");
  expect([machine.get("a"), machine.get("b")]).toEqual(["3", undefined]);
});

test("C1, S5: a repeated batch is recognised after a restore from a snapshot", () => {
  const batch = putMany(
    [
      ["a", "1"],
      ["\xfe", "\0"],
    ],
    { request, routed: [7, 1, 1] },
  );
  const machine = machineAfter([batch]);
  const restored = machineFrom(sectionsOf(machine), 1);
  expect(stateDigest(restored)).toBe(stateDigest(machine));
  expect(restored.apply(2, batch).kind).toBe("repeated");
  expect(
    restored.apply(
      3,
      putMany(
        [
          ["a", "1"],
          ["\xfe", "\0"],
        ],
        { request },
      ),
    ).kind,
  ).toBe("repeated");
});

test("a frozen state does not contain a later batch", () => {
  const machine = machineAfter([
    putMany([
      ["a", "1"],
      ["b", "1"],
    ]),
  ]);
  const frozen = machine.openFrozenView();
  machine.apply(
    2,
    putMany([
      ["b", "2"],
      ["c", "2"],
    ]),
  );
  expect([...frozen.sections()].join("\n")).toContain(`{"keys":["a","1",2,2,1,0,"b","1",2,2,1,0]}`);
  frozen.release();
});

test("nativePutsOf returns the writes of any command", () => {
  expect(nativePutsOf(put("a", "1"))).toMatchObject([{ key: "a", value: "1" }]);
  expect(nativePutsOf(putMany([["bb", "22"]]))).toEqual([{ key: "bb", value: "22" }]);
});

test("O2: the writes of a converted entry belong to revision 1, and the last write to a key wins", () => {
  const writes = ["a1", "b2", "a3"].map((write) => ({ key: write.slice(0, 1), value: write.slice(1) }));
  const machine = machineAfter([
    { kind: "baseWrites", writes, fingerprint: "", request: null, routed: null },
  ]);
  expect(entriesOf(machine)).toEqual([
    ["a", "3"],
    ["b", "2"],
  ]);
  expect(machine.revision).toBe(1);
  expect(machine.store.get("a")).toMatchObject({ createRevision: 1, modRevision: 1, version: 1 });
});
