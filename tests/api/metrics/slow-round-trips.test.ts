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
