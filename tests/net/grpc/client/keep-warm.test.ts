import { expect, test } from "bun:test";
import { KeepWarm } from "../../../../src/net/grpc/client/keep-warm.ts";
import { VirtualClock } from "../../../engine/node/virtual-clock.ts";

function connection(closesAtMs = Infinity) {
  const clock = new VirtualClock();
  const pingsAtMs: number[] = [];
  const keepWarm = new KeepWarm(() => pingsAtMs.push(clock.nowMs()) > 0 && clock.nowMs() < closesAtMs, clock);
  return { clock, pingsAtMs, keepWarm };
}

test("R12: a long link is never idle for a retransmission timeout, until ten minutes after its last large message", async () => {
  const { clock, pingsAtMs, keepWarm } = connection();
  keepWarm.recordProgress(80);
  await clock.advance(1000);
  keepWarm.recordProgress(80);
  await clock.advance(3_600_000);
  expect(new Set(pingsAtMs.map((atMs, n) => atMs - (pingsAtMs[n - 1] ?? 0)))).toEqual(new Set([180]));
  expect(pingsAtMs.at(-1)).toBeWithin(600_800, 601_000);
});

test("a short link gets no PINGs", async () => {
  const { clock, pingsAtMs, keepWarm } = connection();
  keepWarm.recordProgress(2);
  await clock.advance(10_000);
  expect(pingsAtMs).toEqual([]);
});

test("the PINGs end with the connection", async () => {
  const { clock, pingsAtMs, keepWarm } = connection(300);
  keepWarm.recordProgress(100);
  await clock.advance(10_000);
  expect(pingsAtMs).toEqual([200, 400]);
});
