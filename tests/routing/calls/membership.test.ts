import { expect, test } from "bun:test";
import { deadlineIn } from "../../../src/base/deadline.ts";
import { MembershipProxy } from "../../../src/routing/calls/membership.ts";

test("C2: an admission stays unknown if its last attempt finds no leader", async () => {
  let hasLeader = true;
  const send = (_method: string, _args: object, _ms: number, settle: (reply: object) => void) => {
    hasLeader = false;
    settle({ success: false, code: "UNKNOWN_OUTCOME", error: "leadership was lost" });
  };
  const connection = {
    cluster: { members: [] },
    fetchAllStatuses: async () => [],
    waitForLeader: async () => (hasLeader ? { id: 0, term: 1 } : null),
    clientForMember: () => ({ address: "", send }),
    leader: null,
    forgetLeader() {},
    watchAttempt() {},
    unwatch() {},
  };
  const current = {
    connection,
    waitForConnection: async () => connection,
    authenticator: { privilegedDialer: { credentials: () => [] } },
  };
  await expect(
    new MembershipProxy(current as never).addOrPromoteToVoter(3, deadlineIn(400)),
  ).rejects.toMatchObject({
    code: "unknownOutcome",
  });
});
