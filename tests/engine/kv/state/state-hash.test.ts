import { expect, test } from "bun:test";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { IncrementalStateHash } from "../../../../src/engine/kv/state/state-hash.ts";
import { applyAll, machineAfter, machineFrom, sectionsOf } from "../machines.ts";

const IDS = { request: null, routed: null };
const put = (key: string, value: string): Command => ({ kind: "put", key, value, ...IDS });

function finish(hashing: IncrementalStateHash): string {
  return hashing.advanceAndGetHashIfDone() ?? finish(hashing);
}

function logWith({
  key = "a",
  value = "é",
  ttlSeconds = 5,
  lease = 7n,
  user = "ann",
  clientId = 1,
  routerCall = 2,
  pending = 1,
}): Command[] {
  return [
    { kind: "grantLease", lease: 7n, ttlSeconds, ...IDS },
    { kind: "operation", operation: { kind: "put", key, value, lease, wantsFormer: false }, ...IDS },
    { kind: "auth", change: { kind: "addUser", user, passwordHash: null }, ...IDS },
    { ...put("z", ""), request: { clientId, requestId: 1 }, routed: { routerId: 1, routerCall, pending } },
  ];
}

test("D2: the hash is the same after a snapshot, and in every later version", () => {
  const machine = machineAfter(logWith({}));
  expect(finish(machineFrom(sectionsOf(machine), 4).startHashing())).toBe(finish(machine.startHashing()));
  expect(finish(machine.startHashing())).toMatchInlineSnapshot(`"657cdeadb230115eec9aa2966248bfe7"`);
});

test("D2: each part of the state counts", () => {
  const changes = [
    {},
    { key: "b" },
    { value: "e" },
    { ttlSeconds: 6 },
    { lease: 0n },
    { user: "bob" },
    { clientId: 2 },
    { routerCall: 3 },
    { pending: 2 },
  ];
  const logs = [...changes.map(logWith), [put("a", ""), put("b", "")], [put("b", ""), put("a", "")]];
  expect(new Set(logs.map((log) => finish(machineAfter(log).startHashing()))).size).toBe(logs.length);
});

test("D2: many keys take several steps, and later entries do not count", () => {
  const log = Array.from({ length: 1500 }, (_, at) => put(`k${at}`, "v"));
  const machine = machineAfter(log);
  const hashing = machine.startHashing();
  expect(hashing.advanceAndGetHashIfDone()).toBeNull();
  applyAll(machine, [
    put("a", ""),
    put("k2", ""),
    put("k999", ""),
    put("z", ""),
    { kind: "compact", revision: log.length + 5, ...IDS },
  ]);
  expect(finish(hashing)).toBe(finish(machineAfter(log).startHashing()));
});
