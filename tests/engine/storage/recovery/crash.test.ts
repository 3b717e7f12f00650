/**
 * Crashes a server before and after each operation on the disk, and keeps nothing, all or a random part of what was not
 * synced. A restart must find everything that was acknowledged. Of the write in flight it may find a first part.
 */
import { beforeAll, describe, expect, test } from "bun:test";

import type { SurvivesCrash } from "../../../../src/sim/world/memory-disk.ts";
import {
  MemoryDisk,
  type FileFaultChooser,
  type MemoryFileSystem,
} from "../../../../src/sim/world/memory-file-system.ts";
import {
  createServerStorage,
  eraseServer,
  openServerStorage,
} from "../../../../src/engine/storage/server-storage.ts";
import type { RecoveredStorage } from "../../../../src/engine/storage/storage.ts";
import { append, group, IDENTITY, puts, readServer, refusal, term } from "../sample-log.ts";
import {
  expectReachable,
  live,
  LOG_LIFE,
  NEWBORN,
  OPTIONS,
  SNAPSHOT_LIFE,
  STATE_DIR,
  type Durable,
  type Life,
  wholeDigest,
  type Progress,
} from "../sample-life.ts";
import { digestOf } from "../sample-snapshot.ts";
import { longTest } from "../../../long-test.ts";

const LIVES: readonly (readonly [name: string, life: Life])[] = [
  ["appends and truncations", LOG_LIFE],
  ["snapshots, compactions and installs", SNAPSHOT_LIFE],
];

/** `make soak ARGS=storage` crashes the server at every operation, all other runs at every 23rd. */
const STEP = process.env["SOAK"] === undefined ? 23 : 1;

/** Returns a plan in which the process dies before or after the operation with this number. */
function dieAt(number: number, when: "before" | "after"): FileFaultChooser {
  return (operation) => (operation.sequenceNumber === number ? { kind: "die", when } : null);
}

/** Runs a life up to a power loss at the operation with this number. `keep` chooses which unsynced writes survive. */
async function lifeUntil(life: Life, number: number, when: "before" | "after", keep: SurvivesCrash) {
  const disk = new MemoryDisk();
  const progress = await live(disk.mount(dieAt(number, when)), life);
  disk.crash(keep);
  return { disk, progress };
}

/**
 * Expects the server to start with a state that the crash may have left, and to store more entries durably. With
 * `crashAgain`, there is another power loss right after the first start.
 */
async function check(disk: MemoryDisk, progress: Progress, crashAgain = true): Promise<void> {
  const fs = disk.mount();
  if (progress.acknowledged === null) {
    const started = await openServerStorage(fs, STATE_DIR, 1, OPTIONS).catch((error: unknown) => error);
    if (started instanceof Error) {
      expect(started).toMatchObject({ code: "failedPrecondition" });
      await eraseServer(fs, STATE_DIR, 1);
      await createServerStorage(fs, STATE_DIR, IDENTITY);
      expect((await readServer(fs, STATE_DIR, OPTIONS)).log.entries).toEqual([]);
      return;
    }
    disk.crash();
    return check(disk, { acknowledged: NEWBORN, inFlight: null });
  }
  let { storage, recovered } = await openServerStorage(fs, STATE_DIR, 1, OPTIONS);
  const { log, snapshot } = recovered;
  expectReachable(recovered, progress);
  if (crashAgain) {
    disk.crash();
    const first = recovered;
    ({ storage, recovered } = await openServerStorage(disk.mount(), STATE_DIR, 1, OPTIONS));
    expect(recovered).toEqual({ ...first, descriptionsOfRepairs: expectLeftOvers(recovered) });
  }
  const more = puts(log.base.index + log.entries.length + 1, 4, 9, 300);
  await storage.persist(group(term(9), append(...more)));
  disk.crash();
  const again = await readServer(disk.mount(), STATE_DIR, OPTIONS);
  expect(again.hardState).toEqual(term(9));
  expect(again.log).toEqual({ ...log, entries: [...log.entries, ...more] });
  expect(digestOf(again.snapshot)).toBe(digestOf(snapshot));
  expectLeftOvers(again);
}

/** Expects no repairs but deletions: a power loss can undo them, so that the next start repeats them. */
function expectLeftOvers({ descriptionsOfRepairs }: RecoveredStorage): readonly string[] {
  for (const repair of descriptionsOfRepairs) expect(repair).toContain("left over");
  return descriptionsOfRepairs;
}

/** Returns a seeded random generator (mulberry32). */
function randomFrom(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

function keepRandomly(seed: number): SurvivesCrash {
  const random = randomFrom(seed);
  const share = random();
  return () => random() < share;
}

describe.each(LIVES)("%s", (_, life) => {
  const moments: number[] = [];
  beforeAll(async () => {
    const fs = new MemoryDisk().mount();
    const { acknowledged, inFlight } = await live(fs, life);
    expect([acknowledged?.entries.length, inFlight]).toEqual([expect.any(Number), null]);
    for (let number = 0; number < fs.operationCount; number += STEP) moments.push(number);
    expect(fs.operationCount).toBeGreaterThan(100);
  });

  test("P1, P2: a power loss at every operation that keeps all unsynced writes or none", async () => {
    for (const number of moments) {
      for (const when of ["before", "after"] as const) {
        for (const kept of [false, true]) {
          const { disk, progress } = await lifeUntil(life, number, when, () => kept);
          await check(disk, progress);
        }
      }
    }
  }, 1_800_000);

  longTest(
    "P1, P3: a power loss at every operation that keeps a random part of the unsynced writes",
    async () => {
      for (const number of moments) {
        for (let seed = 1; seed <= 6; seed++) {
          const { disk, progress } = await lifeUntil(
            life,
            number,
            "after",
            keepRandomly(number * 1000 + seed),
          );
          await check(disk, progress);
        }
      }
    },
    1_800_000,
  );

  test("P1: after a kill at every operation, a restart makes the unsynced writes durable", async () => {
    for (const number of moments) {
      for (const crashAgain of [false, true]) {
        const disk = new MemoryDisk();
        const mount = disk.mount(dieAt(number, "after"));
        const progress = await live(mount, life);
        disk.killProcess(mount);
        await check(disk, progress, crashAgain);
      }
    }
  }, 1_800_000);

  longTest(
    "P1, P3: a second power loss at every operation of the recovery from the first",
    async () => {
      for (const number of moments.filter((_, at) => at % 5 === 0)) {
        for (let again = 0; ; again++) {
          const { disk, progress } = await lifeUntil(life, number, "after", keepRandomly(number));
          const mount = disk.mount(dieAt(again, "after"));
          const started = await openServerStorage(mount, STATE_DIR, 1, OPTIONS).catch(
            (error: unknown) => error,
          );
          const died = started instanceof Error && "code" in started && started.code === "io";
          disk.crash(keepRandomly(again));
          await check(disk, progress);
          if (!died) break;
        }
      }
    },
    1_800_000,
  );

  longTest(
    "P1, P2: a power loss at every operation of a start after a kill",
    async () => {
      for (const number of moments.filter((_, at) => at % 3 === 0)) {
        for (let again = 0, died = true; died; again++) {
          const disk = new MemoryDisk();
          const first = disk.mount(dieAt(number, "after"));
          const progress = await live(first, life);
          disk.killProcess(first);
          const second = disk.mount(dieAt(again, "after"));
          const started = await openServerStorage(second, STATE_DIR, 1, OPTIONS).catch(
            (error: unknown) => error,
          );
          died = started instanceof Error && "code" in started && started.code === "io";
          disk.crash();
          await check(disk, progress);
        }
      }
    },
    1_800_000,
  );

  test("P1: a power loss after a full disk has cut off a write loses nothing acknowledged", async () => {
    for (let bytes = 0; bytes < 1500; bytes += 37) {
      const disk = new MemoryDisk();
      let appends = 0;
      const mount = disk.mount(({ name }) =>
        name === "append.append" && ++appends === 4
          ? { kind: "short", bytes, message: "ENOSPC: full" }
          : null,
      );
      const progress = await live(mount, life);
      expect(progress.inFlight).not.toBeNull();
      disk.crash(keepRandomly(bytes));
      await check(disk, progress);
    }
  });

  longTest(
    "P4, S2: a server that has lost any one file refuses to start, unless nothing acknowledged is missing",
    async () => {
      const directory = `${STATE_DIR}/server_1`;
      let refusals = 0;
      for (const number of moments.filter((_, at) => at % 3 === 1)) {
        for (const keep of [() => () => false, () => () => true, () => keepRandomly(number)]) {
          const { disk, progress } = await lifeUntil(life, number, "after", keep());
          if (progress.acknowledged === null) continue;
          const names = (await disk.mount().listDirectory(directory)) ?? [];
          const whole = await readServer(disk.mount(), STATE_DIR, OPTIONS);
          for (const name of names.filter((each) => each !== "lock")) {
            const { disk: damaged } = await lifeUntil(life, number, "after", keep());
            await damaged.mount().removeFile(`${directory}/${name}`);
            const found = await startedOrRefused(damaged.mount());
            if (found === null) refusals++;
            else if (wholeDigest(found) !== wholeDigest(whole)) expectReachable(found, progress);
          }
        }
      }
      expect(refusals).toBeGreaterThan(moments.length / 3);
    },
    1_800_000,
  );

  longTest("P9: a server whose erasure was interrupted has all of its data or refuses to start", async () => {
    let count = 1;
    for (let number = 0; number < count; number++) {
      for (let seed = 1; seed <= 12; seed++) {
        const disk = new MemoryDisk();
        const { acknowledged } = await live(disk.mount(), life);
        const erased = await eraseServer(disk.mount(dieAt(number, "after")), STATE_DIR, 1).then(
          () => true,
          () => false,
        );
        if (!erased) count = number + 2;
        disk.crash(keepRandomly(number * 1000 + seed));
        await checkErased(disk.mount(), erased ? null : acknowledged);
      }
    }
  });
});

/** Returns what a start finds; null if it refuses. */
async function startedOrRefused(fs: MemoryFileSystem): Promise<RecoveredStorage | null> {
  return readServer(fs, STATE_DIR, OPTIONS).catch((error: unknown) => {
    expect(error).toMatchObject({ code: expect.stringMatching(/^(corruption|failedPrecondition)$/) });
    return null;
  });
}

/** Expects a start to refuse, or to find exactly `whole`; and the server to be gone after it is erased again. */
async function checkErased(fs: MemoryFileSystem, whole: Durable | null): Promise<void> {
  const found = await startedOrRefused(fs);
  if (found !== null) {
    expect(whole).not.toBeNull();
    expectReachable(found, { acknowledged: whole, inFlight: null });
  }
  await eraseServer(fs, STATE_DIR, 1);
  expect((await refusal(readServer(fs, STATE_DIR))).message).toContain("has no files here");
}
