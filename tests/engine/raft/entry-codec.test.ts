import { expect, test } from "bun:test";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { decodeEntry, writeEntry } from "../../../src/engine/raft/entry-codec.ts";
import type { Entry, Member } from "../../../src/engine/raft/entry.ts";
import { configurationEntry } from "./raft-values.ts";
import { MessageWriter } from "../../../src/base/protobuf/message-writer.ts";
import { MessageCursor } from "../../../src/base/protobuf/message-cursor.ts";

const decode = (index: number, bytes: Buffer) => decodeEntry(index, new MessageCursor(bytes));

function encodeEntry(entry: Entry) {
  const writer = new MessageWriter();
  writeEntry(writer, entry);
  return writer.toBuffer(0);
}

const voter = (id: number, address = ""): Member => ({ id, address, voter: true });

test("entries of every kind survive their encoding", () => {
  const entries: readonly Entry[] = [
    { index: 1, term: 1, payload: { kind: "noop" } },
    configurationEntry(2, 300, [voter(0), voter(1, "h".repeat(300)), { ...voter(7, "db:1"), voter: false }]),
    { index: 3, term: 2 ** 40, payload: { kind: "command", command: Buffer.from("\x12\x01k") } },
  ];
  for (const entry of entries) expect(decode(entry.index, encodeEntry(entry))).toEqual(entry);
});

test.each<[string, readonly Member[]]>([
  ["no voters", [{ ...voter(0), voter: false }]],
  ["not ascending", [voter(1), voter(0)]],
  ["not ascending", [voter(1), voter(1)]],
  ["member id", [voter(-1)]],
  ["invalid address", [voter(0, "a b")]],
  ["invalid address", [voter(0, "h".repeat(301))]],
])("I2: an invalid configuration is refused: %s", (why, configuration) => {
  expect(() => decode(1, encodeEntry(configurationEntry(1, 1, configuration)))).toThrow(why);
});

test("unknown fields are skipped, the term may come last, and a negative one is refused", () => {
  const member = encodeMessage([
    [99, "\xff\xff"],
    [3, 1],
  ]);
  const configuration = encodeMessage([
    [99, "\xff\xff"],
    [16, 2],
    [19, member],
    [1, 4],
  ]);
  expect(decode(1, configuration)).toEqual(configurationEntry(1, 4, [voter(0)]));
  const command = encodeMessage([
    [2, "k"],
    [1, 4],
  ]);
  expect(decode(1, command)).toEqual({ index: 1, term: 4, payload: { kind: "command", command } });
  expect(() => decode(1, encodeMessage([[1, -1]]))).toThrow("entry term");
});
