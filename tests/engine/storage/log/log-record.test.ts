import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import * as fc from "fast-check";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import { decodeLogRecord, END, LogRecords } from "../../../../src/engine/storage/log/log-record.ts";
import { configuration, encodeLogRecord, noop, put, putMany, SPREAD } from "../sample-log.ts";

function entryOf(command: Uint8Array): Entry {
  const payload = { kind: "command", command: Buffer.from(command) } as const;
  return { index: 9, term: 4, payload };
}

function encode(entry: Entry, followsSync = false): Buffer {
  return encodeLogRecord({ entry, followsSync });
}

/** Checks that END and NUL are where they belong, and returns the decoded record. */
function decode(record: Buffer) {
  expect(record.indexOf(END)).toBe(record.length - 1);
  expect(record.includes(0)).toBeFalse();
  return decodeLogRecord(record, 0, record.length - 1);
}

test("a record is a checksum, the position, the message LogEntry and the end", () => {
  // Term 2; kind NOOP.
  const rest = [2 * 7 + 1, 0x08, 2, 0x80, 0x01, 1, END];
  const checksum = Buffer.alloc(4);
  checksum.writeUInt32LE(crc32(Buffer.from([0, 0, 0, 0, ...rest])));
  expect([...encode(noop(7, 2), true)]).toEqual([...checksum, ...rest]);
});

test("every kind of entry is decoded as it was encoded", () => {
  const batch = putMany(3, 1, [
    ["é", "\n"],
    ["k", ""],
  ]);
  for (const entry of [noop(1, 1), put(2 ** 40, 1, "k", "v"), batch, configuration(4, 2, SPREAD)]) {
    for (const followsSync of [false, true]) {
      expect(decode(encode(entry, followsSync))).toEqual({ entry, followsSync });
    }
  }
});

test("I1: every command is decoded as it was encoded", () => {
  const special = fc.constantFrom(0, 0x20, 0xde, 0xdf, 0xfe, 0xff);
  const value = fc.array(fc.oneof(special, fc.nat(255)), { maxLength: 120 });
  fc.assert(
    fc.property(value, (bytes) => {
      const entry = entryOf(Buffer.from([0x12, bytes.length, ...bytes]));
      expect(decode(encode(entry))).toEqual({ entry, followsSync: false });
    }),
  );
  for (let byte = 0; byte < 256; byte++) {
    const entry = entryOf(Buffer.from([0x12, 3, byte, byte, byte]));
    expect(decode(encode(entry))).toEqual({ entry, followsSync: false });
  }
});

test("P4: one flipped bit anywhere in a record makes it unreadable", () => {
  for (const record of [encode(put(12, 3, "kéy", "value"), true), encode(put(12, 3, "k", "\0\0a\0"))]) {
    for (let at = 0; at < record.length - 1; at++) {
      for (let bit = 0; bit < 8; bit++) {
        record[at] = (record[at] ?? 0) ^ (1 << bit);
        expect(decodeLogRecord(record, 0, record.length - 1)).toBeNull();
        record[at] = (record[at] ?? 0) ^ (1 << bit);
      }
    }
  }
});

test("records stay intact while their buffer grows, and a large buffer is not kept", () => {
  const records = new LogRecords();
  const entries = [1, 2, 3, 4, 5].map((index) => put(index, 1, "k", "\0".padEnd(300_000, "v")));
  for (const entry of entries) records.add({ entry, followsSync: false });
  expect(records.bytes.equals(Buffer.concat(entries.map((entry) => encode(entry))))).toBe(true);
  records.clear();
  expect([records.size, records.bytes.buffer.byteLength]).toEqual([0, 16 * 1024]);
});

test("P4: a record with nothing but a correct checksum is unreadable", () => {
  const record = Buffer.of(0, 0, 0, 0, END);
  record.writeUInt32LE(crc32(record));
  expect(decodeLogRecord(record, 0, 4)).toBeNull();
});
