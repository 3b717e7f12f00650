import { expect, mock, test } from "bun:test";
import { MAX_PIPELINED_MESSAGES, PeerRequestPacer } from "../../../src/engine/node/pipeline.ts";
import { VirtualClock } from "./virtual-clock.ts";

/** Returns a pipeline whose last reply has just come. */
async function after(roundTripMs: number) {
  const clock = new VirtualClock();
  const wake = mock();
  const pipeline = new PeerRequestPacer(clock, wake);
  const ended = pipeline.startTrackingMessage();
  await clock.advance(roundTripMs);
  ended(true);
  return { clock, wake, pipeline };
}

test("a message to a near member is due only when no reply has been quick for half a second", async () => {
  const { clock, pipeline } = await after(2);
  pipeline.startTrackingMessage();
  await clock.advance(499);
  expect(pipeline.canPipelineNow()).toBe(false);
  await clock.advance(1);
  expect(pipeline.canPipelineNow()).toBe(true);
});

test("a message to a distant member is due after a hundredth of the round trip", async () => {
  const { clock, wake, pipeline } = await after(300);
  pipeline.startTrackingMessage();
  await clock.advance(2);
  expect([pipeline.canPipelineNow(), pipeline.canPipelineNow(), clock.timerCount]).toEqual([false, false, 1]);
  await clock.advance(1);
  expect([wake.mock.calls.length, pipeline.canPipelineNow()]).toEqual([1, true]);
});

test.each([
  [MAX_PIPELINED_MESSAGES, 0],
  [4, 1024 * 1024],
])("I4: nothing is due while %d messages of %d bytes are in flight", async (count, bytes) => {
  const { clock, pipeline } = await after(300);
  const [ended] = Array.from({ length: count }, () => pipeline.startTrackingMessage(bytes));
  await clock.advance(10);
  expect(pipeline.canPipelineNow()).toBe(false);
  ended?.(false);
  expect(pipeline.canPipelineNow()).toBe(true);
});

test.each([
  [5, 4, true],
  [5, 3, false],
  [100, 20, false],
  [1000, 20, false],
])(
  "after replies within %d ms to %d full batches in a row, the link is wide: %p",
  async (replyMs, count, isWide) => {
    const clock = new VirtualClock();
    const pipeline = new PeerRequestPacer(clock, mock(), 1, 1000);
    for (let n = 0; n < count; n++) {
      const ended = pipeline.startTrackingMessage(1000);
      await clock.advance(replyMs);
      ended(true);
    }
    expect(pipeline.hasHighBandwidth).toBe(isWide);
    await clock.advance(250);
    expect(pipeline.hasHighBandwidth).toBe(false);
  },
);
