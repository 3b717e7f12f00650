import { expect, test } from "bun:test";
import { brotliDecompressSync } from "node:zlib";
import { MAX_RESULT_KEYS, withMaxResultKeys } from "../../../src/engine/kv/commands/admission.ts";
import { decodeCommand, encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { EtcdWriteCommand } from "../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import type { KvOperation } from "../../../src/engine/kv/txn/transaction.ts";
import { machineAfter } from "./machines.ts";
import { ALL_KEYS, fixtureOf, replay, type Recording } from "./released-log/replay.ts";

const IDS = { request: null, routed: null };

for (const commit of ["08cada9", "afa4fc6c", "95f98a20", "08ae288b", "9f757db6"]) {
  const packed = await Bun.file(fixtureOf(commit)).bytes();
  const recordings: Recording[] = JSON.parse(brotliDecompressSync(packed).toString());
  test.each(recordings)(`D1: a log of ${commit} keeps its meaning: $name`, ({ log, outcome }) => {
    expect(replay(new KvStateMachine(), decodeCommand, log)).toEqual(outcome);
  });
}

function transaction(success: readonly KvOperation[]): EtcdWriteCommand {
  return { kind: "operation", operation: { kind: "transaction", compare: [], success, failure: [] }, ...IDS };
}

test("D1: an entry may have more operations and a larger result than this server would admit", () => {
  const machine = machineAfter([{ kind: "put", key: "a", value: "v".repeat(200_000 - 256), ...IDS }]);
  const command = transaction(Array.from({ length: 200 }, () => ({ ...ALL_KEYS, keysOnly: true })));
  const kinds = [{}, { maxResultKeys: 199 }, { maxResultKeys: 200 }].map(
    (limit, at) => machine.apply(at + 2, decodeCommand(encodeCommand({ ...command, ...limit }))).kind,
  );
  expect(kinds).toEqual(["refused", "refused", "applied"]);
});

test("D1: reads of single keys do not count against the result limit", () => {
  const machine = machineAfter([{ kind: "put", key: "a", value: "v", ...IDS }]);
  const command = transaction([ALL_KEYS, { ...ALL_KEYS, range: singleKeyRange("a") }]);
  expect(machine.apply(2, { ...command, maxResultKeys: 1 }).kind).toBe("applied");
});

test("D1: entries carry their result limit from cluster version 2 on", () => {
  const command = transaction([ALL_KEYS]);
  expect(withMaxResultKeys(command)).toEqual({ ...command, maxResultKeys: MAX_RESULT_KEYS });
});

test("a transaction that is nested deeper than any server proposes is no entry", () => {
  let command = transaction([]);
  for (let depth = 0; depth < 129; depth++) command = transaction([command.operation]);
  expect(() => decodeCommand(encodeCommand(command))).toThrow("too many operations");
});
