import { expect, test, mock } from "bun:test";
import {
  LeadershipRecorder,
  type LeadershipRecorderDependencies,
} from "../../../src/server/recording/leadership.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

test.each([
  [0, "noMajority"],
  [1, "silent"],
])(
  "member 0 is elected after a higher term has deposed leader %d, with the cause %s",
  (formerLeader, cause) => {
    const record = mock();
    const recorder = new LeadershipRecorder({
      node: { status: () => ({ id: 0 }), health: {} },
      journal: { record },
      clock: new VirtualClock(),
      outageThresholdMs: 1000,
    } as unknown as LeadershipRecorderDependencies);
    recorder.onNodeEvent(
      formerLeader === 0
        ? { kind: "becameLeader", term: 1 }
        : { kind: "leaderKnown", leaderId: formerLeader, term: 1 },
    );
    recorder.onNodeEvent({ kind: "becameFollower", reason: "higherTerm", term: 2 });
    recorder.onNodeEvent({ kind: "becameLeader", term: 3 });
    expect(record.mock.lastCall).toMatchObject([{ kind: "elected", term: 3, formerLeader, cause }]);
  },
);
