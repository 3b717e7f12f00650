import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { plainPut } from "../../model/store-model.ts";
import { DirectToServerClient } from "../../world/clients/direct-client.ts";
import { isUnknownOutcome } from "../../world/clients/etcd-call.ts";
import { operationRequest } from "../../world/clients/operation-messages.ts";
import type { HealedCluster } from "../healed-cluster.ts";

/** Longer than the 7 s after which a member gives up a write, so that the client gets the member's verdict. */
const PUT_TIMEOUT_US = 10_000_000;

/**
 * Lets a follower forward a put while it receives nothing from the leader. The put takes effect, but the follower gets
 * neither the reply nor the entry. It must not report that the put has failed (rule C2).
 */
export function loseReplyToForward(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { cluster } = healed;
  const { server } = picked.follower;
  healed.beginPhase(`server ${server.id} forwards a put, and receives nothing from the leader`);
  const value = `unanswered at ${cluster.timeline.nowUs}`;
  const client = new DirectToServerClient("writer", cluster, [server], PUT_TIMEOUT_US);
  const request = operationRequest(plainPut({ key: "end", value }));
  cluster.network.cut(picked.leader.server.id, server.id);
  const call = client.call(request, { value }, server, { isGoClient: true });
  healed.runAtMost(
    PUT_TIMEOUT_US,
    () => client.isIdle,
    "the put's deadline is due, and its answer is awaited below",
  );
  cluster.network.heal();
  const answer = healed.runUntilSettled("a forwarded put", call);
  healed.runUntilConverged(`after server ${server.id} has lost a reply`);
  const hasFailed = answer instanceof GrpcError && !isUnknownOutcome(answer);
  const times = cluster.checks.stateMachineChecker.model.countPutsOfValue(value);
  check("Applied once", times <= (hasFailed ? 0 : 1), () => {
    return `a forwarded put has taken effect ${times} times${hasFailed ? ` after "${answer.message}"` : ""}`;
  });
}
