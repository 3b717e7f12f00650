import { expect, test } from "bun:test";
import { pause } from "../../../src/base/clock.ts";
import { WatchLagMonitor } from "../../../src/standby/rpc/watch-guard.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

/** The watch may be eight revisions behind. */
async function guarded() {
  const clock = new VirtualClock();
  const guard = new WatchLagMonitor(clock, 8e6);
  const source = { member: "a", term: 1, index: 1, revision: 1 };
  const position = async () => ({ ...source, bytes: source.revision * 1e6 });
  clock.defer(() => void guard.run(position, (ms) => pause(clock, ms)));
  await clock.advance(0);
  return {
    clock,
    source,
    deliver: (revision: number) => guard.recordRevisionAndGetStopReason({ revision, encodedKeyVersions: [] }),
  };
}

test("Y6: a watch has a second for a burst, and is given up also if the source has become quiet", async () => {
  const { clock, source, deliver } = await guarded();
  source.revision = 100;
  await clock.advance(1999);
  expect(deliver(2)).toBeNull();
  await clock.advance(5000);
  expect(deliver(91)).toContain("writes faster");
  expect(deliver(92)).toBeNull();
});

test("Y6: after a standstill, a watch goes on only once its backlog is known to be small", async () => {
  const { clock, source, deliver } = await guarded();
  source.revision = 100;
  clock.stall(2500);
  expect(deliver(2)).toBeNull();
  clock.stall(1000);
  expect(deliver(3)).toContain("stood still");
  await clock.advance(0);
  expect(deliver(4)).toContain("writes faster");
  expect(deliver(99)).toBeNull();
});
