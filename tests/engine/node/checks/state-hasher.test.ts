import { expect, test } from "bun:test";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { StateHasher, type StateHashAtIndex } from "../../../../src/engine/node/checks/state-hasher.ts";
import { authCommand } from "../../kv/auth/auth-arbitrary.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { FakeContext } from "../fake-context.ts";

const REQUEST = { kind: "hashState", index: 1, round: 1 } as const;

test("D2: the state is hashed when the index is reached; a later request for it is too late", async () => {
  const node = new FakeContext();
  const hasher = new StateHasher(node);
  expect(hasher.handleHashRequest(REQUEST)).toMatchObject({ hash: "", isPast: false });
  for (const index of [1, 2]) {
    node.machine.skipNonCommandEntry(index);
    hasher.onEntryApplied(index);
  }
  await node.pass(0);
  expect(hasher.handleHashRequest(REQUEST).hash).toHaveLength(32);
  expect(node.machine.store.segments.pins.size).toBe(0);
  expect(hasher.handleHashRequest({ ...REQUEST, round: 2 })).toMatchObject({ hash: "", isPast: true });
});

test("a hash that is given up no longer keeps its revision from being freed", () => {
  const node = new FakeContext();
  const { pins } = node.machine.store.segments;
  const hasher = new StateHasher(node);
  node.machine.skipNonCommandEntry(1);
  hasher.handleHashRequest(REQUEST);
  hasher.handleHashRequest({ ...REQUEST, round: 2 });
  expect(pins.size).toBe(1);
  hasher.cancel();
  expect(pins.size).toBe(0);
});

test("D2: a request is too late once the next entry is begun, because the state has a part of that", () => {
  const node = new FakeContext();
  const { machine } = node;
  machine.setInitialClusterVersion(3);
  const keys = Array.from({ length: 10_000 }, (_, n) => [`k${n}`, ""] as const);
  machine.apply(1, putMany(keys));
  const operation = { kind: "delete", range: FULL_KEY_RANGE, wantsFormer: false } as const;
  const command = { kind: "operation", operation, timeMs: 1000, request: null, routed: null } as const;
  expect(machine.beginApply(2, command)).toBeNull();
  expect(new StateHasher(node).handleHashRequest(REQUEST)).toMatchObject({ hash: "", isPast: true });
  expect(() => machine.startHashing()).toThrow("between two entries");
});

const hashesWith = async (user: string): Promise<readonly (StateHashAtIndex | null)[]> => {
  const node = new FakeContext();
  const hasher = new StateHasher(node);
  const hashes = Promise.all([1, 9].map((index) => hasher.hashAllStateExceptKeys(index)));
  hasher.handleHashRequest(REQUEST);
  for (const [at, name] of ["root", user].entries()) {
    node.machine.apply(at + 1, authCommand({ kind: "addUser", user: name, passwordHash: "h" }));
    hasher.onEntryApplied(at + 1);
  }
  await node.pass(300);
  expect(node.machine.store.segments.pins.size).toBe(0);
  return hashes;
};

test("D6: the state without keys is hashed after the named entry, or after the last one, and covers users", async () => {
  const [ann, bob] = [await hashesWith("ann"), await hashesWith("bob")];
  expect(ann).toMatchObject([{ index: 1, hash: bob[0]?.hash }, { index: 2 }]);
  expect(ann[1]).not.toEqual(bob[1]);
});
