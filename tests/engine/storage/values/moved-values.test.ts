/** Readers that last while segments are collected, closed or replaced. */
import { expect, test } from "bun:test";
import { AssertionError } from "../../../../src/base/assert.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import {
  openFileFromOffset,
  backingFileReaderOf,
} from "../../../../src/engine/storage/values/segment-reading.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { put } from "../../kv/command-arbitrary.ts";
import { MEMBERS } from "../sample-log.ts";
import { Member, NO_IDS, RAISE } from "../sample-member.ts";

const KEYS = Array.from({ length: 40 }, (_, n) => `k${10 + n}`);

/** Every segment is half dead, and none is collected yet. */
async function compactedMember(): Promise<Member> {
  const member = await Member.create(new MemoryDisk().mount());
  await member.write(RAISE);
  for (const key of KEYS) await member.write(put(key, key.padEnd(60, "1")));
  for (const key of KEYS.filter((_, n) => n % 2 === 0)) await member.write(put(key, key.padEnd(60, "2")));
  await member.tidy();
  await member.write({ kind: "compact", revision: member.machine.revision, ...NO_IDS });
  return member;
}

test("G3: a transaction compares the values of a range while their segments are collected", async () => {
  const member = await compactedMember();
  const compare = [
    { range: { start: "k", end: "l" }, field: "value", relation: "notEqual", operand: "x" },
  ] as const;
  const success = [{ kind: "put", key: "done", value: "yes", lease: 0n, wantsFormer: false }] as const;
  const operation = { kind: "transaction", compare, success, failure: [] } as const;
  await member.write({ kind: "operation", operation, ...NO_IDS } as Command, () => member.tidy());
  expect(member.machine.store.segments.garbageCollectedBytes).toBeGreaterThan(0);
  expect(member.machine.get("done")).toBe("yes");
});

test("G3: a version finds its value after a move, and reading a freed one is a bug", async () => {
  const member = await compactedMember();
  const { store } = member.machine;
  const [kept, freed] = [store.get("k11"), store.getAtRevision("k10", 2)];
  await member.tidy();
  await member.write(put("new", "reuses a row"));
  expect(kept?.value).toBe("k11".padEnd(60, "1"));
  expect(() => freed?.value).toThrow(AssertionError);
});

test("G3: a replaced store stays readable while it has any pin, and takes none after that", async () => {
  const [member, leader] = [await compactedMember(), await compactedMember()];
  await leader.checkpoint();
  const { store } = member.machine;
  const first = store.pin(store.revision);
  await member.receive(leader, 1000);
  const second = store.pin(store.revision);
  first();
  await member.tidy();
  expect(store.get("k11")?.value).toBe("k11".padEnd(60, "1"));
  second();
  await member.tidy();
  expect(() => store.pin(store.revision)).toThrow(AssertionError);
});

test("G3: a checkpoint that is given up while it waits behind a spill writes no closed segment", async () => {
  const member = await compactedMember();
  const { machine, storage } = member;
  const writer = await storage.prepareSnapshot({ index: machine.appliedIndex, term: 1 }, MEMBERS);
  const frozen = machine.openFrozenView();
  const { segments } = machine.store;
  const waiting = [storage.writeBufferedSegmentData(segments), writer.includeSegments(frozen.segments ?? [])];
  frozen.release();
  segments.markAllForClosing();
  await Promise.all(waiting);
  await writer.abandon();
  await storage.writeBufferedSegmentData(segments);
  expect(segments.hasSegmentsAwaitingClose).toBe(false);
});

test("G6: reading a closed file is a bug, not damage", async () => {
  const part = await openFileFromOffset(new OsFileSystem(), import.meta.path, 0);
  const file = backingFileReaderOf(part);
  expect(() => file.readInto(Buffer.alloc(1), 0, 2, 0)).toThrow(RangeError);
  await part.file.close();
  expect(() => file.readInto(Buffer.alloc(1), 0, 1, 0)).toThrow(AssertionError);
});
