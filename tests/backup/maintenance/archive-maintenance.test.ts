import { expect, test } from "bun:test";
import {
  listArchivedHistories,
  readLogObject,
  writeBase,
  writeStateHash,
  writeLogObject,
} from "../../../src/backup/archive/archive-objects.ts";
import { buildArchiveCatalogue, type ArchiveObject } from "../../../src/backup/archive/catalogue.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { ArchiveMaintenance } from "../../../src/backup/maintenance/archive-maintenance.ts";
import { nullIfRaftKvError, RaftKvError } from "../../../src/base/errors.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { Random } from "../../../src/base/random.ts";
import { lineageChecksumAfter } from "../../../src/engine/kv/state/lineage.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { chunksOf } from "../objects/store-contract.ts";
import { longTest, testSeeds } from "../../long-test.ts";

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const YEAR = 8760 * HOUR;
const KEEP_MS = 2 * HOUR;

/** An archive in virtual time, of a cluster whose entry N has the text "N" in its command. */
class World {
  readonly fake: FaultyObjectStore;
  readonly store: EnvelopeStore;
  nowMs = 50 * YEAR;
  /** How wrong each clock is. */
  readonly errors = { agent: 0, storage: 0, cluster: 0 };
  clusterId = "one";
  index = 1;
  commandBytes = 0;
  /** The true time of each entry, and the time that the cluster gave it. */
  readonly times = [0, this.nowMs];
  readonly #stamps = [0, this.nowMs];

  constructor(seed = 0) {
    this.fake = new FaultyObjectStore(seed);
    this.fake.nowMs = () => this.nowMs + this.errors.storage;
    this.store = new EnvelopeStore(this.fake);
  }

  agent(): ArchiveMaintenance {
    const clock = { wallMs: () => this.nowMs + this.errors.agent, monotonicMs: () => this.nowMs };
    return new ArchiveMaintenance({
      store: this.store,
      retentionMs: KEEP_MS,
      log: createLogger("test"),
      clock,
    });
  }

  entry(index: number): Entry {
    return {
      index,
      term: 1,
      payload: {
        kind: "command",
        command: encodeMessage([[15, Buffer.from(`${index}`.padEnd(this.commandBytes))]]),
      },
    };
  }

  /** Commits entries, and archives them with `overlap` earlier ones. */
  async write(count: number, overlap = 0): Promise<void> {
    const first = Math.max(2, this.index + 1 - overlap);
    for (let n = 0; n < count; n += 1) {
      this.times.push(this.nowMs);
      this.#stamps.push(this.nowMs + this.errors.cluster);
    }
    this.index += count;
    const entries = Array.from({ length: this.index - first + 1 }, (_, at) => this.entry(first + at));
    await writeLogObject(this.store, { ...this.#mark(), entries, firstTimeMs: this.#stamps[first] ?? 0 });
  }

  async base(checksum = "aa"): Promise<void> {
    await writeBase(this.store, { ...this.#mark(), checksum }, chunksOf(Buffer.from("state"), 5));
    await writeStateHash(this.store, this.clusterId, this.index, "hash");
  }

  /** Writes an object every minute, and a base every hour. */
  async live(minutes: number, agent?: ArchiveMaintenance): Promise<void> {
    for (let minute = 0; minute < minutes; minute += 1) {
      if (minute % 60 === 0) await this.base();
      this.nowMs += MINUTE;
      await this.write(1);
      await agent?.runRound(this.clusterId, true);
    }
  }

  objects(kind?: string): readonly ArchiveObject[] {
    const listing = Array.from(this.fake.objects.keys(), (name) => ({ name, size: 0 }));
    return buildArchiveCatalogue(listing).flatMap(({ objects }) =>
      objects.filter((each) => each.kind === (kind ?? each.kind)),
    );
  }

  bases(): readonly string[] {
    return this.objects("base").map(({ clusterId, index }) => `${clusterId} ${index}`);
  }

  #mark(): { clusterId: string; index: number; revision: number; timeMs: number } {
    const { clusterId, index } = this;
    return { clusterId, index, revision: index, timeMs: this.#stamps[index] ?? 0 };
  }
}

test("what is before the newest base from before the period goes", async () => {
  const world = new World();
  await world.live(270);
  await world.agent().runRound("one", false);
  expect(world.bases()).toEqual(["one 121", "one 181", "one 241"]);
  expect(world.objects("hash").map(({ index }) => index)).toEqual([121, 181, 241]);
  expect(await listArchivedHistories(world.store)).toMatchObject([
    { spans: [{ last: { index: 271 } }], gaps: [] },
  ]);
});

longTest("no gap appears while objects expire", async () => {
  const world = new World();
  await world.live(270);
  const gapCounts = new Set<number>();
  world.fake.beforeCall = (operation) => {
    if (operation === "delete")
      gapCounts.add(buildArchiveCatalogue(world.objects()).flatMap(({ gaps }) => gaps).length);
  };
  await world.agent().runRound("one", false);
  expect([...gapCounts]).toEqual([0]);
});

test("hashes that cannot be deleted keep no base or log", async () => {
  const world = new World();
  await world.live(270);
  for (let index = 2; index < 100; index++) await writeStateHash(world.store, "one", index, "hash");
  world.fake.beforeCall = (operation, name) => {
    if (operation === "delete" && name.includes("/hash/")) throw new RaftKvError("io", "locked");
  };
  await expect(world.agent().runRound("one", false)).rejects.toThrow("locked");
  expect([world.bases()[0], world.objects("log")[0]?.index]).toEqual(["one 121", 122]);
});

test("a quiet cluster keeps its last state for ever, and gets no upload", async () => {
  const world = new World();
  await world.live(90);
  const agent = world.agent();
  world.fake.callLog.length = 0;
  for (let round = 0; round < 3; round += 1, world.nowMs += YEAR) await agent.runRound("one", false);
  const spans = [{ first: { index: 61 }, last: { index: 91 } }];
  expect(await listArchivedHistories(world.store)).toMatchObject([{ spans, gaps: [] }]);
  expect(world.fake.callLog.filter((call) => /^(put|get)/.test(call))).toEqual([
    expect.stringMatching(/^get one.base/),
  ]);
});

test.each([
  ["agent", "storage"],
  ["agent", "cluster"],
  ["storage", "cluster"],
] as const)(
  "nothing expires early when the clocks of the %s and the %s jump ahead",
  async (first, second) => {
    const world = new World();
    await world.live(90);
    world.errors[first] = world.errors[second] = YEAR;
    await world.live(3, world.agent());
    expect(world.bases()).toEqual(["one 1", "one 61", "one 91"]);
  },
);

test.each([
  [5 * YEAR, "restarted"],
  [5 * YEAR, "running"],
  [-50 * YEAR, "restarted"],
  [-50 * YEAR, "running"],
  [1.5 * HOUR, "running"],
  [1.5 * HOUR, "restarted"],
  [-1.5 * HOUR, "restarted"],
])(
  "a jump of all clocks by %d ms removes nothing, and its objects expire later (%s agent)",
  async (errorMs, kind) => {
    const world = new World();
    const running = world.agent();
    await world.live(30);
    for (const ms of [0, errorMs, errorMs, 0]) {
      Object.assign(world.errors, { agent: ms, storage: ms, cluster: ms });
      await world.live(20);
      await (kind === "running" ? running : world.agent()).runRound("one", false);
      expect(world.bases()[0]).toBe("one 1");
    }
    await world.live(150);
    for (let round = 0; round < 2; round += 1, world.nowMs += KEEP_MS) await running.runRound("one", false);
    expect(world.bases()).toEqual(["one 231"]);
  },
);

test.each([HOUR, 3 * HOUR])(
  "an agent that restarts for each round expires bases that are %d ms apart",
  async (pauseMs) => {
    const world = new World();
    for (let round = 0; round < 12; round += 1, world.nowMs += pauseMs) {
      await world.live(1);
      await world.agent().runRound("one", false);
    }
    expect(world.bases().length).toBeWithin(3, 6);
  },
);

longTest("the objects of an earlier cluster expire although they are from the future", async () => {
  const world = new World();
  world.errors.cluster = world.errors.storage = 5 * YEAR;
  await world.live(65);
  [world.clusterId, world.errors.cluster, world.errors.storage] = ["two", 0, 0];
  await world.live(190, world.agent());
  expect(world.bases()).not.toContain("one 1");
});

test("a damaged base replaces nothing", async () => {
  const world = new World();
  await world.live(270);
  world.fake.damage(world.objects("base")[2]?.name ?? "");
  await world.agent().runRound("one", false);
  expect(world.bases()).toEqual(["one 61", "one 121", "one 181", "one 241"]);
});

test("another cluster keeps its last state, because it may only be quiet", async () => {
  const world = new World();
  await world.live(65);
  world.clusterId = "two";
  const agent = world.agent();
  await world.live(100, agent);
  expect(world.bases()).toEqual(["one 1", "one 61", "two 66", "two 126"]);
  for (let round = 0; round < 2; round += 1, world.nowMs += YEAR) await agent.runRound("two", false);
  expect(world.bases()).toEqual(["one 61", "two 126"]);
  const other = (await listArchivedHistories(world.store)).find(({ clusterId }) => clusterId === "one");
  expect(other).toMatchObject({ spans: [{ first: { index: 61 }, last: { index: 66 } }], gaps: [] });
});

test("small objects are merged, and stay for the readers that have listed them", async () => {
  const world = new World();
  await world.base();
  for (let n = 0; n < 100; n += 1, world.nowMs += 1) await world.write(2, n % 3);
  const agent = world.agent();
  await agent.runRound("one", true);
  await agent.runRound("one", true);
  expect(world.objects("log")).toHaveLength(101);
  world.nowMs += 10 * MINUTE;
  await agent.runRound("one", true);
  const merged = { firstIndex: 2, index: 201, revision: 201, firstTimeMs: 50 * YEAR, timeMs: 50 * YEAR + 99 };
  expect(world.objects("log")).toMatchObject([merged]);
});

test("a damaged merged object is written again before its sources go", async () => {
  const world = new World();
  await world.live(10);
  const agent = world.agent();
  await agent.runRound("one", true);
  const merged = {
    name: world.objects("log").find(({ name }) => /02-0+11-/.test(name))?.name ?? "",
    firstIndex: 2,
    index: 11,
  };
  world.fake.damage(merged.name, "truncate");
  for (const count of [11, 1]) {
    await agent.runRound("one", true);
    world.nowMs += 10 * MINUTE;
    await agent.runRound("one", true);
    expect(world.objects("log")).toHaveLength(count);
  }
  expect(await readLogObject(world.store, merged)).toHaveLength(10);
});

longTest(
  "entries that compress well are merged within a bound, and are not read in every round",
  async () => {
    const world = new World();
    world.commandBytes = 1_000_000;
    await world.live(20);
    const agent = world.agent();
    for (let round = 0; round < 3; round += 1, world.nowMs += 10 * MINUTE) await agent.runRound("one", true);
    expect(world.objects("log").map(({ index }) => index)).toEqual([9, 17, 21]);
    world.fake.callLog.length = 0;
    await agent.runRound("one", true);
    expect(world.fake.callLog).toEqual(["list "]);
  },
);

/** Returns the entries after which the state can be restored without the damaged objects. */
function restorable(world: World, damaged: WeakSet<object>): ReadonlySet<number> {
  const listing = [...world.fake.objects].filter(([, object]) => !damaged.has(object));
  const spans = buildArchiveCatalogue(listing.map(([name]) => ({ name, size: 0 })))[0]?.spans ?? [];
  return new Set(
    spans.flatMap(({ first, last }) =>
      Array.from({ length: last.index - first.index + 1 }, (_, at) => first.index + at),
    ),
  );
}

testSeeds(
  { quick: 8, all: 200 },
  "seed %d: no step of two agents that fail and die loses a state of the period",
  async (seed) => {
    const [world, random, damaged] = [new World(seed), new Random(seed, 1), new WeakSet<object>()];
    const wrongClock = random.pick(["agent", "storage", "cluster"] as const);
    const agents = [world.agent(), world.agent()];
    await world.base();
    for (let round = 0; round < 30; round += 1) {
      for (let n = random.int(0, 12); n > 0; n -= 1) {
        world.nowMs += random.intSkewedToMin(1, 10 * MINUTE);
        await world.write(random.int(1, 4), random.intSkewedToMin(0, 9));
        if (random.chance(0.05))
          for (const checksum of random.subset(["aa", "bb"], 0.7)) await world.base(checksum);
      }
      if (random.chance(0.1)) world.nowMs += random.int(0, 2 * KEEP_MS);
      if (random.chance(0.05)) world.errors[wrongClock] = random.pick([-YEAR, -HOUR, 0, HOUR, YEAR]);
      if (random.chance(0.2)) agents[random.int(0, 1)] = world.agent();
      // New objects are the ones that others are removed for.
      const all = [...world.fake.objects];
      const bases = all.filter(([name]) => name.includes("/base/"));
      for (const [name, object] of [
        ...random.subset(all.slice(-12), 0.02),
        ...random.subset(bases.slice(-1), 0.1),
      ]) {
        if (!damaged.has(object)) world.fake.damage(name, random.pick(["flip", "truncate"]));
        damaged.add(object);
      }
      const oldest = world.times.findLastIndex((timeMs) => timeMs <= world.nowMs - KEEP_MS);
      const needed = [...restorable(world, damaged)].filter((index) => index >= oldest);
      world.fake.failureRate = random.pick([0, 0, 0.1]);
      world.fake.beforeCall = async () => {
        for (let turns = random.intSkewedToMin(0, 3); turns > 0; turns -= 1) await new Promise(setImmediate);
      };
      await Promise.all(agents.map((agent) => agent.runRound("one", true).catch(nullIfRaftKvError)));
      [world.fake.failureRate, world.fake.beforeCall] = [0, () => {}];
      const left = restorable(world, damaged);
      expect(needed.filter((index) => !left.has(index))).toEqual([]);
    }
    for (const log of world.objects().filter((each) => each.kind === "log")) {
      if (damaged.has(world.fake.objects.get(log.name) ?? {})) continue;
      const entries = await readLogObject(world.store, log);
      expect(entries).toEqual(entries.map(({ index }) => world.entry(index)));
    }
    expect(world.fake.callLog.some((call) => call.startsWith("delete"))).toBe(true);
  },
);

test.each([
  ["one history", 0, ["one 3"]],
  ["two histories", 1, ["one 1", "one 2", "one 3"]],
])(
  "K5: the newest base of a former cluster replaces only its own history: %s",
  async (_, difference, kept) => {
    const world = new World();
    await world.base();
    const mark = { clusterId: "one", revision: 2, timeMs: world.nowMs };
    const entries = [world.entry(2), world.entry(3)];
    const atTwo = { keyCount: 1, runningLogChecksum: 7 + difference, lastSampleChecksum: 1 };
    const atThree = {
      keyCount: 1,
      runningLogChecksum: lineageChecksumAfter(7, world.entry(3)),
      lastSampleChecksum: 2,
    };
    await writeLogObject(world.store, { ...mark, entries, firstTimeMs: world.nowMs, trace: atThree });
    for (const [index, trace] of [
      [2, atTwo],
      [3, atThree],
    ] as const)
      await writeBase(
        world.store,
        { ...mark, index, checksum: "aa", trace },
        chunksOf(Buffer.from("state"), 5),
      );
    world.clusterId = "two";
    await world.live(270);
    await world.agent().runRound("two", false);
    expect(world.bases().filter((name) => name.startsWith("one"))).toEqual(kept);
  },
);
