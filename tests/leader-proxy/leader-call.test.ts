import { expect, test } from "bun:test";
import { deadlineIn } from "../../src/base/deadline.ts";
import { MAYBE_DONE, type AttemptOutcome } from "../../src/leader-proxy/attempt-outcome.ts";
import type { ClusterConnection } from "../../src/leader-proxy/cluster-connection.ts";
import { failedReply } from "../../src/leader-proxy/frontend-reply.ts";
import { callLeader, unservedReply, type SendAttempt } from "../../src/leader-proxy/leader-call.ts";

test.each<[AttemptOutcome, AttemptOutcome]>([
  [
    MAYBE_DONE,
    { kind: "answered", reply: failedReply("OVERLOADED", "busy: nothing was done, try again later") },
  ],
  [MAYBE_DONE, { kind: "unserved", doubtful: false, reason: "busy; nothing was written" }],
  [{ kind: "unserved", doubtful: false, reason: "busy; nothing was changed" }, MAYBE_DONE],
])(
  "C2: an unknown outcome names the cause of a refusal, and does not deny an effect (%#)",
  async (first, second) => {
    const outcomes = [first, second];
    const cluster = {
      waitForLeader: async () => (outcomes.length > 0 ? { id: 0 } : null),
      client: () => ({}),
      forgetLeader() {},
    } as unknown as ClusterConnection;
    const send: SendAttempt = (_client, _timeoutMs, done) => done(outcomes.shift() ?? MAYBE_DONE);
    const budget = { ms: 60_000, deadline: deadlineIn(60_000) };
    const result = await callLeader(cluster, { send, abandoned: MAYBE_DONE, repeatable: true }, budget);
    expect(result.kind === "unserved" && unservedReply(result).error).toMatch(
      /^outcome unknown: .* reported: busy; the call may still take effect$/,
    );
  },
);
