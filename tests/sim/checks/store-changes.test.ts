import { expect, test } from "bun:test";
import { keysWithPrefix } from "../../../src/engine/kv/key-range.ts";
import type { KeyVersion } from "../../../src/engine/kv/key-version.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { StoreChanges } from "../../../src/sim/checks/store-changes.ts";

const NO_IDS = { request: null, routed: null };

/** Puts a1, b1, then a2 and a3 together, and a4. */
function someChanges(): { readonly changes: StoreChanges; readonly all: readonly KeyVersion[] } {
  const machine = new KvStateMachine();
  const changes = new StoreChanges();
  for (const [i, keys] of [["a1"], ["b1"], ["a2", "a3"], ["a4"]].entries()) {
    const writes = keys.map((key) => ({ key, value: "v" }));
    const command = { kind: "putMany", writes, ...NO_IDS } as const;
    machine.apply(i + 1, command);
    changes.applied(command, machine.store);
  }
  return { changes, all: [...machine.store.history.between(0, Infinity)].filter(({ key }) => key !== "b1") };
}

const PARTS: Readonly<Record<string, readonly (readonly number[])[]>> = {
  "W1: a change twice": [[0], [0]],
  "W1: a change too late": [[1, 2], [0]],
  "W1: not every change": [[0], [3]],
  "W2: a part of a revision": [
    [0, 1],
    [2, 3],
  ],
};

for (const [name, parts] of Object.entries(PARTS)) {
  test(`${name} is a violation`, () => {
    const { changes, all } = someChanges();
    const expected = changes.expect(keysWithPrefix("a"), 1);
    expect(() => {
      for (const part of parts) expected.received(part.flatMap((at) => all[at] ?? []));
    }).toThrow("a watch");
  });
}

test("a watch that gets every change is complete", () => {
  const { changes, all } = someChanges();
  const expected = changes.expect(keysWithPrefix("a"), 1);
  expected.received(all.slice(0, 3));
  expect(expected.isComplete).toBe(false);
  expected.received(all.slice(3));
  expect(expected.isComplete).toBe(true);
});
