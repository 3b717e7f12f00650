import { expect, test } from "bun:test";
import {
  CORRUPT_ALARM,
  NO_SPACE_ALARM,
  parseClusterInfoChange,
  type ClusterInfoChange,
} from "../../../src/engine/kv/cluster-info.ts";
import { decodeCommand, encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { type Command, type CommandContent } from "../../../src/engine/kv/commands/command.ts";
import { stateDigest } from "../../../src/sim/checks/state-digest.ts";
import { put } from "./command-arbitrary.ts";
import { machineAfter, machineFrom, sectionsOf } from "./machines.ts";

function logged(change: ClusterInfoChange): Command {
  return decodeCommand(encodeCommand({ kind: "clusterInfo", change, request: null, routed: null }));
}

function alarm(member: string, isActive: boolean): Command {
  return logged({ kind: "alarm", alarm: { member, type: NO_SPACE_ALARM }, isActive });
}

test("S5: attributes of members and alarms survive a snapshot, and take no revision", () => {
  const machine = machineAfter([
    logged({ kind: "member", id: 3, attributes: { name: "", peerUrls: ["http://a:1"] } }),
    logged({ kind: "member", id: 3, attributes: { name: "\xc3\xa9" } }),
    alarm("18446744073709551615", true),
  ]);
  const restored = machineFrom(sectionsOf(machine), machine.appliedIndex);
  expect(restored.clusterInfo.members.get(3)).toEqual({ name: "\xc3\xa9", peerUrls: ["http://a:1"] });
  expect(restored.clusterInfo.hasOutOfSpaceAlarm).toBeTrue();
  expect(stateDigest(restored)).toBe(stateDigest(machine));
  expect(restored.revision).toBe(1);
});

test("C1: during an alarm a retry gets its first answer, and a refused write takes effect when it is sent after the last alarm", () => {
  const [early, late] = [put("a", "1", { request: [1, 1] }), put("b", "2", { request: [1, 2] })];
  const machine = machineAfter([early, alarm("0", true), alarm("1", true), alarm("0", false)]);
  expect(machine.apply(5, early).kind).toBe("repeated");
  expect(machine.apply(6, late)).toEqual({ kind: "refused", why: "noSpace" });
  machine.apply(7, alarm("1", false));
  expect(machine.apply(8, late).kind).toBe("applied");
});

test.each([
  "null",
  "{",
  '{"kind":"other","id":1,"attributes":{}}',
  '{"kind":"member","id":1}',
  '{"kind":"member","id":0.5,"attributes":{}}',
  '{"kind":"member","id":1,"attributes":{"name":1}}',
  '{"kind":"member","id":1,"attributes":{"isLearner":1}}',
  '{"kind":"alarm","alarm":{"member":1,"type":1},"isActive":true}',
  '{"kind":"alarm","alarm":{"member":"1","type":"1"},"isActive":true}',
  '{"kind":"alarm","alarm":{"member":"1","type":1}}',
  '{"kind":"member","id":1,"attributes":{"peerUrls":[1]}}',
  '{"kind":"alarm","alarm":{"member":"x","type":1},"isActive":true}',
])("I2: %s is no change of a member or an alarm", (text) => {
  expect(parseClusterInfoChange(text)).toBeNull();
});

const PUT = { kind: "put", key: "k", value: "", lease: 0n, wantsFormer: false } as const;
const DELETE = { kind: "delete", range: { start: "k", end: null }, wantsFormer: false } as const;
const DELETING = { kind: "transaction", compare: [], success: [DELETE], failure: [] } as const;

test.each<[string, "refused" | "applied", CommandContent]>([
  ["a put", "refused", { kind: "operation", operation: PUT }],
  ["a batch", "refused", { kind: "putMany", writes: [PUT] }],
  ["a new lease", "refused", { kind: "grantLease", lease: 1n, ttlSeconds: 1 }],
  [
    "a transaction with a put in its other branch",
    "refused",
    { kind: "operation", operation: { ...DELETING, failure: [PUT] } },
  ],
  ["a transaction that deletes", "applied", { kind: "operation", operation: DELETING }],
  ["a compaction", "applied", { kind: "compact", revision: 1 }],
])("during an alarm for lack of space, %s is %s", (_, kind, content) => {
  expect(machineAfter([alarm("0", true)]).apply(2, { ...content, request: null, routed: null }).kind).toBe(
    kind,
  );
});

test.each<[string, "corrupt" | "applied", CommandContent]>([
  ["a put", "corrupt", { kind: "put", key: "k", value: "" }],
  ["a deletion", "corrupt", { kind: "operation", operation: DELETE }],
  ["a new lease", "corrupt", { kind: "grantLease", lease: 1n, ttlSeconds: 1 }],
  ["a compaction", "corrupt", { kind: "compact", revision: 1 }],
  ["a checkpoint of leases", "applied", { kind: "leaseTimes", savedTtls: [] }],
])("D4: during an alarm CORRUPT, the outcome of %s is %p", (_, outcome, content) => {
  const machine = machineAfter([
    logged({ kind: "version", version: 2 }),
    logged({ kind: "alarm", alarm: { member: "0", type: CORRUPT_ALARM }, isActive: true }),
  ]);
  const result = machine.apply(3, { ...content, request: null, routed: null });
  expect(result.kind === "refused" ? result.why : result.kind).toBe(outcome);
});
