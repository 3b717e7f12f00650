import { expect, mock, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { ScrubScheduler } from "../../../../src/engine/node/repair/scrub-scheduler.ts";
import { FakeContext } from "../fake-context.ts";

/** Runs for half a minute. An outcome says whether the pass is over. Resolves to the times of the pieces. */
async function scrubTimes(node: FakeContext, outcomes: (boolean | Error)[]): Promise<readonly number[]> {
  const times: number[] = [];
  spyOn(node.storage, "scrubNextChunk").mockImplementation(async () => {
    times.push(node.clock.nowMs());
    const outcome = outcomes.shift() ?? true;
    if (outcome instanceof Error) throw outcome;
    return outcome;
  });
  const scheduler = new ScrubScheduler(node.context);
  scheduler.start();
  await node.pass(30_000);
  await scheduler.stop();
  expect(node.clock.timerCount).toBe(0);
  return times;
}

test("the files are checked piece by piece, and again after a rest", async () => {
  expect(await scrubTimes(new FakeContext(), [false, false, true])).toEqual([10_000, 10_250, 10_500, 20_500]);
});

test("a check is repeated after a lack of space, and damage stops the node", async () => {
  const [node, damage] = [new FakeContext(), new RaftKvError("corruption", "damaged")];
  expect(await scrubTimes(node, [new RaftKvError("diskFull", "full"), damage])).toEqual([10_000, 10_500]);
  expect(node.failures).toEqual([damage]);
});

test("a damaged file is reported, and wakes the node for its repair", async () => {
  const node = new FakeContext();
  const fileScrubber = { onDamage: mock() };
  Object.assign(node.storage, { fileScrubber });
  const scheduler = new ScrubScheduler(node.context);
  fileScrubber.onDamage({ path: "log" });
  await node.pass(250);
  expect([node.events, node.wakes]).toEqual([["fileDamaged"], 1]);
  await scheduler.stop();
});
