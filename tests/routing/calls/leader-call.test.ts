import { expect, test } from "bun:test";
import { deadlineIn } from "../../../src/base/deadline.ts";
import {
  ATTEMPT_HAD_NO_EFFECT,
  ATTEMPT_OUTCOME_UNKNOWN,
  type AttemptOutcome,
} from "../../../src/routing/calls/attempt-outcome.ts";
import type { ClusterConnection } from "../../../src/routing/calls/cluster-connection.ts";
import { failedReply } from "../../../src/routing/calls/frontend-reply.ts";
import {
  callLeader,
  errorReplyForUnservedCall,
  type SendToServerFunction,
} from "../../../src/routing/calls/leader-call.ts";

function clusterWithLeaderWhile(hasLeader: () => boolean): ClusterConnection {
  return {
    waitForLeader: async () => (hasLeader() ? { id: 0 } : null),
    clientForMember: () => ({}),
    leader: null,
    forgetLeader() {},
    watchAttempt() {},
    unwatch() {},
  } as unknown as ClusterConnection;
}

test.each<[AttemptOutcome, AttemptOutcome]>([
  [
    ATTEMPT_OUTCOME_UNKNOWN,
    { kind: "answered", reply: failedReply("OVERLOADED", "busy: nothing was done, try again later") },
  ],
  [
    ATTEMPT_OUTCOME_UNKNOWN,
    { kind: "unserved", mayHaveTakenEffect: false, reason: "busy; nothing was written" },
  ],
  [
    { kind: "unserved", mayHaveTakenEffect: false, reason: "busy; nothing was changed" },
    ATTEMPT_OUTCOME_UNKNOWN,
  ],
])(
  "C2: an unknown outcome names the cause of a refusal, and does not deny an effect (%#)",
  async (first, second) => {
    const outcomes = [first, second];
    const cluster = clusterWithLeaderWhile(() => outcomes.length > 0);
    const send: SendToServerFunction = (_client, _timeoutMs, done) =>
      done(outcomes.shift() ?? ATTEMPT_OUTCOME_UNKNOWN);
    const budget = { timeoutMs: 60_000, deadline: deadlineIn(60_000) };
    const result = await callLeader(cluster, { kind: "write", send }, budget);
    expect(result.kind === "unserved" && errorReplyForUnservedCall(result).error).toMatch(
      /^outcome unknown: .* reported: busy; the call may still take effect$/,
    );
  },
);

test.each(["write", "change"] as const)(
  "C2: a refused %s is not sent again when no time is left for the answer",
  async (kind) => {
    const outcomes = [ATTEMPT_HAD_NO_EFFECT];
    const send: SendToServerFunction = (_client, _timeoutMs, done) =>
      done(outcomes.shift() ?? ATTEMPT_OUTCOME_UNKNOWN);
    const cluster = clusterWithLeaderWhile(() => true);
    const result = await callLeader(cluster, { kind, send }, { timeoutMs: 5000, deadline: deadlineIn(90) });
    expect(result).toMatchObject({ kind: "unserved", mayHaveTakenEffect: false });
  },
);
