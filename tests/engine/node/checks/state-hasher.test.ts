import { expect, test } from "bun:test";
import { StateHasher } from "../../../../src/engine/node/checks/state-hasher.ts";
import { FakeContext } from "../fake-context.ts";

const REQUEST = { kind: "hashState", index: 1, round: 1 } as const;

test("D2: the state is hashed when the index is reached; a later request for it is too late", async () => {
  const node = new FakeContext();
  const hasher = new StateHasher(node);
  expect(hasher.handle(REQUEST)).toMatchObject({ hash: "", isPast: false });
  for (const index of [1, 2]) {
    node.machine.skip(index);
    hasher.applied(index);
  }
  await node.pass(0);
  expect(hasher.handle(REQUEST).hash).toHaveLength(32);
  expect(node.machine.store.segments.pins.size).toBe(0);
  expect(hasher.handle({ ...REQUEST, round: 2 })).toMatchObject({ hash: "", isPast: true });
});

test("a hash that is given up no longer keeps its revision from being freed", () => {
  const node = new FakeContext();
  const { pins } = node.machine.store.segments;
  const hasher = new StateHasher(node);
  node.machine.skip(1);
  hasher.handle(REQUEST);
  hasher.handle({ ...REQUEST, round: 2 });
  expect(pins.size).toBe(1);
  hasher.cancel();
  expect(pins.size).toBe(0);
});
