import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../src/base/errors.ts";
import {
  asRepairableDamageOrRethrow,
  DamagedValues,
  type ValueIdentity,
} from "../../../src/engine/kv/damaged-values.ts";
import { FULL_KEY_RANGE } from "../../../src/engine/kv/store/revision-store.ts";
import { readValueForRepair } from "../../../src/engine/kv/store/value-copy.ts";
import { corruptFileError } from "../../../src/engine/storage/refusal.ts";
import { Stamped } from "./history/stamped.ts";

const BAD_CHECKSUM = corruptFileError("/values", 7, "bad checksum");
const VALUE: ValueIdentity = { key: "k", modRevision: 2, valueLength: 1, valueChecksum: 0 };

test("G6: a reader waits for a damaged value until its search is abandoned", () => {
  const values = new DamagedValues();
  values.onDamageFound = () => {};
  const damaged = values.recordDamage(1, VALUE, BAD_CHECKSUM);
  expect(damaged).toMatchObject({ versionId: 1, identity: VALUE, intactCopySearchState: "sought" });
  expect(asRepairableDamageOrRethrow(damaged)).toBe(damaged);
  values.abandonRepairs();
  expect(damaged.intactCopySearchState).toBe("abandoned");
  // Without `void`, toThrow would accept an error that is returned.
  expect(() => void asRepairableDamageOrRethrow(damaged)).toThrow(BAD_CHECKSUM);
});

test("G6: a reader does not wait in a store that is not repaired", () => {
  const damaged = new DamagedValues().recordDamage(1, VALUE, BAD_CHECKSUM);
  expect(damaged.intactCopySearchState).toBe("abandoned");
  expect(() => void asRepairableDamageOrRethrow(damaged)).toThrow(BAD_CHECKSUM);
});

test("G6: an entry names the damaged value that it waits for, until a copy arrives", () => {
  const machine = new Stamped();
  machine.put("k", "v", 1000);
  const values = machine.store.segments.damagedValues;
  values.onDamageFound = () => {};
  const id = machine.store.versionIdAt("k", Infinity) ?? expect.unreachable();
  const damaged = values.recordDamage(id, { ...VALUE, valueChecksum: crc32("v") }, BAD_CHECKSUM);
  const compare = [{ range: FULL_KEY_RANGE, field: "value", relation: "equal", operand: "v" }] as const;
  const success = [{ kind: "delete", range: FULL_KEY_RANGE, wantsFormer: false }] as const;
  const operation = { kind: "transaction", compare, success, failure: [] } as const;
  expect(machine.beginApply(2, { kind: "operation", operation, request: null, routed: null })).toBeNull();
  expect(machine.damagedValueBlockingApply).toBe(damaged);
  expect(values.acceptIntactCopy(damaged, Buffer.from("v"))).toBe(true);
  while (machine.isApplying) machine.resumeApply();
  expect([machine.damagedValueBlockingApply, machine.keyCount]).toEqual([null, 0]);
});

test("G6: reads get a repaired value from its copy, not from the damaged segment", () => {
  const machine = new Stamped();
  machine.put("k", "bad", 1000);
  const values = machine.store.segments.damagedValues;
  values.onDamageFound = () => {};
  const id = machine.store.versionIdAt("k", Infinity) ?? expect.unreachable();
  const identity = { ...VALUE, valueLength: 3, valueChecksum: crc32("new") };
  values.acceptIntactCopy(values.recordDamage(id, identity, BAD_CHECKSUM), Buffer.from("new"));
  expect(machine.get("k")).toBe("new");
});

test("a copy for a repair must match both the revision and the checksum", () => {
  const machine = new Stamped();
  machine.put("k", "v", 1000);
  machine.put("k", "v", 2000);
  const copyOf = (value: string) =>
    readValueForRepair(machine.store, { ...VALUE, valueChecksum: crc32(value) });
  expect([copyOf("v"), copyOf("w")]).toEqual([Buffer.from("v"), null]);
});

test("G6: garbage collection fails at a damaged value in a store that is not repaired", () => {
  const machine = new Stamped();
  machine.put("k", "v", 1000);
  for (let n = 0; n < 50; n++) machine.put("garbage", "x".repeat(500), 1000);
  const [segment = expect.unreachable()] = machine.store.segments.all();
  segment.values.file = {
    readInto: (target, at, length) => void target.fill(0, at, at + length),
    throwCorruption() {
      throw new RaftKvError("corruption", "bad checksum");
    },
  };
  segment.values.markWritten(segment.values.size);
  expect(() => machine.compact(machine.revision)).toThrow("bad checksum");
});

test("a damaged value keeps the advice of its file apart from the problem", () => {
  expect(new DamagedValues().recordDamage(1, VALUE, BAD_CHECKSUM)).toMatchObject({
    problem: "/values: byte 7: bad checksum",
    message: "/values: byte 7: bad checksum. Restore a copy that is up to date, or a backup.",
  });
});
