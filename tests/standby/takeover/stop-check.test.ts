import { expect, test } from "bun:test";
import type { PortState } from "../../../src/net/dialing/port-probe.ts";
import type { StandbySyncDependencies } from "../../../src/standby/dependencies.ts";
import {
  MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS,
  SourceShutdownCheck,
  type MemberNotStoppedReason,
} from "../../../src/standby/takeover/stop-check.ts";

const MEMBER = { id: "1", name: "a", clientAddresses: ["a:2379"], peerAddresses: ["a:2380"] };

test.each<[PortState, PortState, string[], MemberNotStoppedReason[]]>([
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
    const check = new SourceShutdownCheck(
      { clock: { nowMs: () => nowMs }, probePort } as StandbySyncDependencies,
      vouched,
    );
    const first = await check.notStoppedReasons([MEMBER]);
    nowMs += MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS;
    expect([...first, ...(await check.notStoppedReasons([MEMBER]))]).toEqual(expected);
  },
);
