import { expect, test } from "bun:test";
import { RETRY_TOO_LATE_REFUSAL } from "../../../src/api/native/refusal.ts";
import { ANSWER_LOST_ERROR } from "../../../src/net/wire/write-errors.ts";
import { AvailabilityChecker } from "../../../src/sim/checks/availability.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

const [FRONTEND, LEADER] = [{ name: "frontend 0" }, { name: "server 1" }];
const LOST = ANSWER_LOST_ERROR.message;

test.each<[string, string, boolean]>([
  ["call large crash", LOST, false],
  ["call crash large", LOST, false],
  ["call crash", LOST, true],
  ["call large", LOST, true],
  ["large call crash", LOST, true],
  ["call large snapshot", LOST, false],
  ["call snapshot", LOST, true],
  ["snapshot call large", LOST, true],
  ["call large crash", "etcdserver: no leader", true],
])("only a failover or a snapshot may lose a large answer: %s, %s", (story, message, isFalseError) => {
  const timeline = new Timeline();
  const checker = new AvailabilityChecker(timeline);
  checker.promise([FRONTEND, LEADER]);
  let sentAtUs = 0;
  for (const event of story.split(" ")) {
    timeline.schedule(1000, () => {});
    timeline.advanceToNextAction();
    if (event === "call") sentAtUs = timeline.nowUs;
    else if (event === "large") checker.recordUnkeptAnswer();
    else if (event === "snapshot") checker.recordInstalledSnapshot();
    else checker.recordDisturbance({ target: LEADER, isCrash: true, untilUs: Infinity });
  }
  const judge = () => checker.checkFailure({ endpoint: FRONTEND, sentAtUs }, Infinity, false, () => message);
  if (isFalseError) expect(judge).toThrow(message);
  else expect(judge).not.toThrow();
});

test.each<[boolean, string, boolean]>([
  [false, LOST, false],
  [false, RETRY_TOO_LATE_REFUSAL.error, false],
  [false, "outcome unknown: no leader served the call", true],
  [true, RETRY_TOO_LATE_REFUSAL.error, true],
])(
  "only servers that forget calls may lose an answer without a failure: %p, %s",
  (remember, message, isFalseError) => {
    const checker = new AvailabilityChecker(new Timeline());
    checker.promise([LEADER], remember);
    const judge = () =>
      checker.checkFailure({ endpoint: LEADER, sentAtUs: 0 }, Infinity, false, () => message);
    if (isFalseError) expect(judge).toThrow(message);
    else expect(judge).not.toThrow();
  },
);
