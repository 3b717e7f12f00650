import { expect, test } from "bun:test";
import type { PortState } from "../../../src/net/dialing/port-probe.ts";
import type { FollowParts } from "../../../src/standby/parts.ts";
import { RESTART_MS, StopCheck, type Doubt } from "../../../src/standby/takeover/stop-check.ts";

const MEMBER = { id: "1", name: "a", clientAddresses: ["a:2379"], peerAddresses: ["a:2380"] };

test.each<[PortState, PortState, string[], Doubt[]]>([
  ["refused", "refused", [], ["recent", null]],
  ["refused", "unknown", [], ["unseen", "unseen"]],
  ["unknown", "refused", [], ["unseen", "unseen"]],
  ["refused", "open", [], ["draining", "draining"]],
  ["refused", "refused", ["a"], [null, null]],
  ["refused", "unknown", ["a"], ["draining", null]],
  ["unknown", "refused", ["1"], ["draining", null]],
  ["unknown", "open", ["a"], ["runs", "runs"]],
])(
  "Y5: with the client port %s, the peer port %s and --stopped %j, the doubts now and later are %j",
  async (client, peer, vouched, expected) => {
    let nowMs = 0;
    const probePort = async (address: string): Promise<PortState> => (address === "a:2379" ? client : peer);
    const check = new StopCheck({ clock: { nowMs: () => nowMs }, probePort } as FollowParts, vouched);
    const first = await check.doubts([MEMBER]);
    nowMs += RESTART_MS;
    expect([...first, ...(await check.doubts([MEMBER]))]).toEqual(expected);
  },
);
