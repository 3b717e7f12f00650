import { expect, mock, test } from "bun:test";
import { rejectOnLeaderLoss } from "../../../src/api/etcd/leader-requirement.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

test.each([
  [200, 900],
  [1000, 3000],
  [5000, 15_000],
])(
  "with an election timeout of %d ms, a call that requires a leader outlasts %d ms without one",
  async (electionTimeoutMs, patienceMs) => {
    const clock = new VirtualClock();
    const hasLeader = mock(() => true);
    const failed = mock();
    const call = { isOver: false, header: () => "true" } as unknown as ServerCall;
    rejectOnLeaderLoss({ clock, hasLeader, electionTimeoutMs }, call).catch(failed);
    hasLeader.mockReturnValue(false);
    await clock.advance(patienceMs);
    expect(failed).not.toHaveBeenCalled();
    await clock.advance(patienceMs / 3);
    expect(failed.mock.calls).toMatchObject([[{ message: "etcdserver: no leader" }]]);
  },
);
