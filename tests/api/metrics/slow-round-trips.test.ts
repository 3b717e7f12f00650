import { expect, spyOn, test } from "bun:test";
import { PeerMetrics } from "../../../src/api/metrics/peer-metrics.ts";
import type { Transport } from "../../../src/engine/node/transport.ts";

test("a link is slow after twenty slow heartbeats in a row", () => {
  let [nowMs, delayMs] = [0, 0];
  using _ = spyOn(performance, "now").mockImplementation(() => nowMs);
  const send: Transport["send"] = (_to, _request, settle) => {
    nowMs += delayMs;
    settle({} as never);
  };
  const metrics = new PeerMetrics();
  const reports: unknown[] = [];
  metrics.onSlowLink = (...report) => void reports.push(report);
  const transport = metrics.instrument({ send } as Transport);
  const slow = Array.from({ length: 19 }, () => 200);
  for (delayMs of [...slow, 1, ...slow, 300])
    transport.send(2, { kind: "appendEntries", entries: [] } as never, () => {});
  expect(reports).toEqual([[2, 300]]);
});

test("N6: neither the distance nor heartbeats that have waited for a dial make a link slow", () => {
  let nowMs = 0;
  const pending: Parameters<Transport["send"]>[2][] = [];
  const send: Transport["send"] = (_to, _request, settle) => void pending.push(settle);
  const metrics = new PeerMetrics(() => nowMs);
  const reports: unknown[] = [];
  metrics.onSlowLink = (...report) => void reports.push(report);
  const transport = metrics.instrument({ send, roundTripMs: (_to) => 1000 } as Transport);
  for (const delayMs of [4000, 1000, 1200]) {
    for (let n = 0; n < 20; n++) transport.send(2, { kind: "appendEntries", entries: [] } as never, () => {});
    nowMs += delayMs;
    for (const settle of pending.splice(0)) settle({} as never);
  }
  expect(reports).toEqual([[2, 1200]]);
});
