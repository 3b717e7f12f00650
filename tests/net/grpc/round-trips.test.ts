import { expect, test } from "bun:test";
import { Peers } from "../../../src/net/dialing/peer.ts";
import { callTimeoutMs } from "../../../src/net/grpc/client/round-trips.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

/** A member with three connections. It answers a PING after `link.ms`, but not before `link.pausedUntilMs`. */
function connectedPeer(firstMs: number) {
  const clock = new VirtualClock();
  const link = { ms: 1, pausedUntilMs: 0 };
  const peer = new Peers(clock).registerMember({ clusterId: "c", id: 1 }, "m1:2380");
  for (let n = 0; n < 3; n++) {
    const connection = {
      isClosed: false,
      lastReceivedAtMs: 0,
      ping(onAnswer?: () => void) {
        clock.setTimer(Math.max(link.ms, link.pausedUntilMs - clock.nowMs()), () => {
          connection.lastReceivedAtMs = clock.nowMs();
          onAnswer?.();
        });
      },
    };
    const dialed = { connection, ip: "10.0.0.1", processId: "p", beganAtMs: -1, roundTripMs: firstMs };
    peer.addConnection(dialed as never, () => {});
  }
  return { clock, link, peer };
}

test.each([
  [350, 350],
  [3000, 1000],
])("N6: a link that grows to %d ms counts as %d ms, until it is short again", async (ms, counted) => {
  const { clock, link, peer } = connectedPeer(1);
  await clock.advance(10_000);
  link.ms = ms;
  await clock.advance(2250 + 4 * (ms + 250));
  expect(peer.roundTripMs).toBe(counted);
  link.ms = 1;
  await clock.advance(2250 + ms);
  expect(peer.roundTripMs).toBe(1);
});

test("N6: a long pause of the member does not lengthen its round trip", async () => {
  const { clock, link, peer } = connectedPeer(1);
  link.pausedUntilMs = 30_000;
  for (let step = 0; step < 400; step++) {
    await clock.advance(100);
    expect(peer.roundTripMs).toBe(1);
  }
});

test("N6: a slow first answer of a starting member is soon corrected", async () => {
  const { clock, peer } = connectedPeer(800);
  expect(peer.roundTripMs).toBe(800);
  await clock.advance(300);
  expect(peer.roundTripMs).toBe(1);
});

test("N6: a call waits its fixed time, or four round trips", () => {
  expect([0, 100, 300].map((ms) => callTimeoutMs(500, ms))).toEqual([500, 500, 1200]);
});
