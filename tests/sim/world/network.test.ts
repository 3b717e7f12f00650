import { expect, test } from "bun:test";
import { FaultCounter } from "../../../src/sim/faults/fault-kinds.ts";
import { Random } from "../../../src/base/random.ts";
import { SimNetwork } from "../../../src/sim/world/network.ts";
import { settingsFromSeed, type NetworkSettings } from "../../../src/sim/settings.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

const RELIABLE: NetworkSettings = {
  latencyMinUs: 10,
  latencyMaxUs: 1000,
  loss: 0,
  duplication: 0,
  delay: 0,
  delayMaxUs: 50_000,
  holdBack: 0,
  lateCalls: 0,
};

function network(settings: Partial<NetworkSettings> = {}) {
  const timeline = new Timeline();
  const faults = new FaultCounter(timeline);
  const network = new SimNetwork(
    {
      timeline,
      random: new Random(1),
      faultCounter: faults,
      recordTraceEvent: () => {},
      settings: settingsFromSeed(1),
      fail: (error) => expect.unreachable(String(error)),
    },
    { ...RELIABLE, ...settings },
  );
  /** Sends `count` messages from server 0 to server 1 and returns how many arrive. */
  const arrivals = (count: number): number => {
    let arrived = 0;
    for (let i = 0; i < count; i += 1) network.send(0, 1, null, () => (arrived += 1));
    for (
      let action = timeline.advanceToNextAction();
      action !== null;
      action = timeline.advanceToNextAction()
    )
      action();
    return arrived;
  };
  return { network, faults, arrivals, timeline };
}

test("a cut works in one direction, drops messages on their way, and can be healed", () => {
  const { network: cut, arrivals } = network();
  cut.cut(0, 1);
  expect([cut.isLinkUp(0, 1), cut.isLinkUp(1, 0)]).toEqual([false, true]);
  expect(arrivals(5)).toBe(0);
  cut.heal();
  expect(arrivals(5)).toBe(5);
});

test("a cut link holds messages back until it works again, even if it is cut once more before they arrive", () => {
  const { network: holding, arrivals, faults, timeline } = network({ holdBack: 1 });
  const runAll = (): void => {
    for (
      let action = timeline.advanceToNextAction();
      action !== null;
      action = timeline.advanceToNextAction()
    )
      action();
  };
  holding.cut(0, 1);
  expect(arrivals(5)).toBe(0);
  expect(holding.hasDelayedMessages).toBe(true);
  holding.heal();
  // The link is cut again before they arrive.
  holding.cut(0, 1);
  runAll();
  expect(faults.countOf("messageLate")).toBe(0);
  holding.heal();
  runAll();
  expect(faults.countOf("messageLate")).toBe(5);
  expect(holding.hasDelayedMessages).toBe(false);
});

test("messages are lost and duplicated as often as the settings say, and counted", () => {
  const lossy = network({ loss: 0.3 });
  const lost = 1000 - lossy.arrivals(1000);
  expect(lost).toBe(lossy.faults.countOf("messageLost"));
  expect(Math.abs(lost - 300)).toBeLessThan(60);
  const doubling = network({ duplication: 0.5 });
  expect(doubling.arrivals(1000)).toBe(1000 + doubling.faults.countOf("messageDuplicated"));
  expect(doubling.faults.countOf("messageDuplicated")).toBeGreaterThan(400);
});

test("a delayed message arrives after messages that were sent later", () => {
  const { network: delaying, timeline } = network({ delay: 0.5 });
  const order: number[] = [];
  for (let i = 0; i < 20; i += 1) delaying.send(0, 1, null, () => order.push(i));
  for (let action = timeline.advanceToNextAction(); action !== null; action = timeline.advanceToNextAction())
    action();
  expect(order).toHaveLength(20);
  expect(order).not.toEqual(order.toSorted((a, b) => a - b));
});
