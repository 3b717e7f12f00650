import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import {
  decodeCommand,
  encodeCommand,
  withCommandTimestamp,
} from "../../../../src/engine/kv/commands/command-codec.ts";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { SegmentLoader } from "../../../../src/engine/kv/store/segment-loader.ts";
import { StampBlock } from "../../../../src/engine/kv/store/stamp-block.ts";
import { Stamped } from "../history/stamped.ts";
import { loaded, sectionsOf } from "../machines.ts";
import { readValueForRepair } from "../../../../src/engine/kv/store/value-copy.ts";
import { restoreStamps } from "../../../../src/engine/kv/state/sections.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { FrozenStore } from "../../../../src/engine/kv/store/frozen-store.ts";

/** Returns what a start makes of a checkpoint. */
function restarted(machine: Stamped): Stamped {
  const state = loaded(sectionsOf(machine), machine.appliedIndex);
  for (const segment of machine.store.segments.all()) {
    const loader = new SegmentLoader(state.store, segment.info(), machine.store.oldestChangeRevision);
    const keys = Buffer.alloc(segment.keys.size);
    segment.keys.readInto(keys, 0, keys.length, 0);
    expect(loader.consumeKeysFileBytes(keys)).toBe(keys.length);
    loader.segment.values.file = {
      readInto: (...place) => segment.values.readInto(...place),
      throwCorruption: () => expect.unreachable(),
    };
  }
  const next = new Stamped();
  next.restore(state);
  return next;
}

function hashOf(machine: Stamped): string {
  const hashing = machine.startHashing();
  for (let hash = hashing.advanceAndGetHashIfDone(); ; hash = hashing.advanceAndGetHashIfDone())
    if (hash !== null) return hash;
}

function filled(firstAuthor = "10.0.0.1 first"): Stamped {
  const machine = new Stamped();
  machine.put("old", "", 1, firstAuthor);
  for (let at = 3; at < 1000; at++) machine.put("k", "", at, `10.0.0.${at % 5}`);
  return machine;
}

test("H2: a time before the latest one counts as the latest, also after a restart", () => {
  const machine = new Stamped();
  machine.put("k", "", 5000);
  machine.run({ kind: "grantLease", lease: 1n, ttlSeconds: 1 }, 6000);
  const next = restarted(machine);
  next.put("k", "", 1000);
  expect([next.clusterTimeMs, next.store.stamps.at(2)?.timeMs, next.store.stamps.at(3)?.timeMs]).toEqual([
    6000, 5000, 6000,
  ]);
});

test("V1: times and authors change nothing before cluster version 3", () => {
  const [stamped, plain] = [new Stamped(2), new Stamped(2)];
  for (let n = 0; n < 100; n++) {
    stamped.put("k", "", 1000);
    plain.run({ kind: "put", key: "k", value: "" }, 0);
  }
  expect([sectionsOf(stamped), hashOf(stamped)]).toEqual([sectionsOf(plain), hashOf(plain)]);
  stamped.run({ kind: "clusterInfo", change: { kind: "version", version: 3 } }, 1000);
  stamped.put("k", "", 2000);
  expect([101, 102].map((at) => stamped.store.stamps.at(at)?.timeMs)).toEqual([undefined, 2000]);
});

test("H3: stamps outlive collections and restarts, and go with the last version of their block", () => {
  let machine = filled();
  machine.compact(900);
  const expected = machine.changes({ range: FULL_KEY_RANGE });
  expect(machine.store.segments.garbageCollectedBytes).toBeGreaterThan(0);
  machine = restarted(machine);
  expect(machine.changes({ range: FULL_KEY_RANGE })).toEqual(expected);
  expect(expected[1]?.stamp).toMatchObject({ timeMs: 901, address: "10.0.0.1" });
  expect([2, 500].map((at) => machine.store.stamps.at(at)?.author)).toEqual(["10.0.0.1 first", undefined]);
  machine.delete({ start: "\0", end: null }, 2000);
  machine.put("last", "", 2000);
  machine.compact(machine.revision);
  expect(machine.store.versions.count).toBe(1);
  const fresh = new Stamped();
  fresh.put("last", "", 2000);
  expect(machine.store.stamps.memoryBytes).toBe(fresh.store.stamps.memoryBytes);
});

test("D2: the hash of a state covers the stamps of old revisions, whatever is freed", () => {
  expect(hashOf(filled("10.0.0.1 other"))).not.toBe(hashOf(filled()));
  const [tidied, untidy] = [filled(), filled()];
  tidied.compact(900);
  untidy.run({ kind: "compact", revision: 900 }, 1);
  expect(hashOf(restarted(tidied))).toBe(hashOf(untidy));
});

test("G6: a damaged block is replaced by the copy of another member, and a lost one is given up", () => {
  const [machine, other] = [filled(), filled()];
  const { segments, stamps } = machine.store;
  segments.damagedValues.onDamageFound = () => {};
  const damage = (revision: number) => {
    const record = stamps.storedStampBlockFor(revision) ?? expect.unreachable();
    return segments.damagedValues.recordDamage(record.id, record, new RaftKvError("corruption", "damaged"));
  };
  const damaged = damage(100);
  expect(() => stamps.at(100)).toThrow(damaged);
  segments.repairValue(damaged, readValueForRepair(other.store, damaged.identity) as Buffer);
  damage(200).intactCopySearchState = "lost";
  while (machine.store.spaceReclaimer.reclaimStep(true) !== null);
  expect(segments.damagedValues.unrepaired.size).toBe(0);
  const next = restarted(machine);
  expect([100, 200].map((at) => next.store.stamps.at(at)?.timeMs)).toEqual([100, undefined]);
  expect(hashOf(next)).toBe(hashOf(other));
});

test("D1: a command that is proposed again leaves its first entry as it is", () => {
  const bytes = encodeCommand(
    { kind: "put", key: "k", value: "v", request: null, routed: null },
    null,
    "::1",
  );
  const entries = [withCommandTimestamp(bytes, 1000), withCommandTimestamp(bytes, 2000)];
  expect(entries.map(decodeCommand)).toMatchObject([1000, 2000].map((timeMs) => ({ timeMs, author: "::1" })));
  expect(() => decodeCommand(withCommandTimestamp(bytes, NaN))).toThrow("the time of an entry is invalid");
});

test("H2: from cluster version 4 on, stamps follow a large step back, which a restart remembers", () => {
  const machine = new Stamped(4);
  for (const timeMs of [2e12, 2e12 - 10_000, 1000]) machine.put("k", "", timeMs);
  const next = restarted(machine);
  expect([2, 3, 4].map((at) => next.store.stamps.at(at)?.timeMs)).toEqual([2e12, 2e12, 1000]);
  expect([next.store.stamps.lastBackwardJump, hashOf(next)]).toEqual([[4, 2e12], hashOf(machine)]);
});

test("a saved checksum of stamps has at most 32 bits", () => {
  const { stamps } = new Stamped().store;
  expect(restoreStamps(stamps, [2, 1000, 2 ** 32, ""])).toBe(false);
  expect(restoreStamps(stamps, [2, 1000, 2 ** 32 - 1, ""])).toBe(true);
});

test("a frozen store yields its full blocks of stamps, and throws if one is given up meanwhile", () => {
  const { store } = filled();
  const frozen = new FrozenStore(store, "keys");
  const base = Uint32Array.of(store.versionIdAt("old", Infinity) ?? expect.unreachable());
  const blocks = runAllSteps(frozen.findRevisionStampBlocks(base, store.newWorkBudget()));
  expect([...blocks()][0]?.read().toString()).toContain("10.0.0.1 first");
  store.stamps.readEncodedBlock = () => null;
  expect(() => [...blocks()][0]?.read()).toThrow("given up meanwhile");
});

test("a frozen store leaves out its newest block of stamps, even if later writes fill it", () => {
  const machine = filled();
  const { store } = machine;
  const blocksOf = (frozen: FrozenStore): Buffer[] =>
    [...runAllSteps(frozen.findRevisionStampBlocks(new Uint32Array(), store.newWorkBudget()))()].map(
      ({ read }) => read(),
    );
  const before = blocksOf(new FrozenStore(store, "history"));
  const overtaken = new FrozenStore(store, "history");
  for (let at = 1000; at < 2000; at++) machine.put("k", "", at);
  expect(blocksOf(overtaken)).toEqual(before);
});

test("a block of stamps is refused if it refers to an author that it lacks", () => {
  const startAndAuthors = [64, 1, 1, ...Buffer.from("a")];
  const decode = (authorNumber: number) =>
    StampBlock.decode(Buffer.from([...startAndAuthors, authorNumber, 9]));
  expect(decode(1).at(64)).toEqual({ timeMs: 9, author: "a" });
  expect(() => decode(2)).toThrow("a block of stamps is malformed");
});
