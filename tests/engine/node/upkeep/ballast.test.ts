import { expect, spyOn, test } from "bun:test";
import { Ballast } from "../../../../src/engine/node/upkeep/ballast.ts";
import { VirtualClock } from "../virtual-clock.ts";

const GIB = 2 ** 30;

function member(memoryBytes = 2 * GIB) {
  const clock = new VirtualClock();
  const ballast = new Ballast(clock, () => memoryBytes);
  const state = { index: 0, storedBytes: 0 };
  /** Applies 40 MB. */
  async function write(entryBytes = 100_000, msPerMb = 10): Promise<void> {
    for (let mb = 0; mb < 40; mb++) {
      state.index += 1e6 / entryBytes;
      state.storedBytes += 1e6;
      ballast.applied(state.index, state.storedBytes);
      await clock.advance(msPerMb);
    }
  }
  return { clock, ballast, write };
}

test("the ballast is held for as long as large entries arrive quickly", async () => {
  const { clock, ballast, write } = member();
  for (let round = 0; round < 10; round++) {
    await write();
    expect([ballast.isHeld, clock.timerCount]).toEqual([true, 1]);
  }
  await clock.advance(2000);
  expect([ballast.isHeld, clock.timerCount]).toEqual([false, 0]);
});

test.each([
  ["small entries", 2 * GIB, 4000, 10],
  ["few large entries", 2 * GIB, 100_000, 200],
  ["little memory", GIB, 100_000, 10],
])("there is no ballast with %s", async (_, memoryBytes, entryBytes, msPerMb) => {
  const { ballast, write } = member(memoryBytes);
  await write(entryBytes, msPerMb);
  expect(ballast.isHeld).toBe(false);
});

test("a store that was loaded is no load, and the entries of a smaller one after it count", async () => {
  const { ballast, write } = member();
  ballast.applied(0, GIB);
  expect(ballast.isHeld).toBe(false);
  await write();
  expect(ballast.isHeld).toBe(true);
});

test("a member that cannot allocate the ballast continues without it", async () => {
  const { ballast, write } = member();
  using allocation = spyOn(Buffer, "allocUnsafeSlow").mockImplementation(() => {
    throw new RangeError("Out of memory");
  });
  await write();
  expect(allocation).toHaveBeenCalled();
  expect(ballast.isHeld).toBe(false);
});

test("the runtime does not touch the pages of the ballast", async () => {
  const { ballast, write } = member();
  const before = process.memoryUsage.rss();
  await write();
  expect(ballast.isHeld).toBe(true);
  expect(process.memoryUsage.rss() - before).toBeLessThan(GIB / 8);
});
