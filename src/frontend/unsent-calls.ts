import { raftKvErrorOrRethrow } from "../base/errors.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";
import { callMemberOnce } from "../net/probe.ts";
import type { Router } from "./router.ts";

const COUNT_ERRORS_RPC_TIMEOUT_MS = 1000;

/**
 * Reports to a member how many calls failed at this frontend for lack of a leader. Otherwise the dashboard's charts
 * would show no errors during an outage.
 */
export async function reportFailuresForLackOfLeader(
  router: Router,
  { connection, authenticator }: CurrentCluster,
): Promise<void> {
  const count = router.noLeaderFailureCount;
  router.noLeaderFailureCount = 0;
  if (count === 0 || connection === null) return;
  const member = (await connection.pollMemberStatuses()).find(({ reachable }) => reachable);
  const address = connection.clientForMember(member?.id ?? -1)?.address;
  if (address === undefined) return;
  await callMemberOnce(
    authenticator.privilegedDialer,
    address,
    "CountErrors",
    { arg: count },
    COUNT_ERRORS_RPC_TIMEOUT_MS,
  ).catch(raftKvErrorOrRethrow);
}
