import { ELECTION_TIMEOUT_US } from "../../checks/raft/timeouts.ts";
import { plainPut } from "../../model/store-model.ts";
import { callEtcdApiWithoutRetry } from "../../world/clients/etcd-call.ts";
import { operationRequest } from "../../world/clients/operation-messages.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_DURATION_US } from "./durations.ts";

/** The time until the leader treats a silent follower as unreachable, and no longer keeps log entries for it. */
const FOLLOWER_UNREACHABLE_AFTER_US = 2 * ELECTION_TIMEOUT_US;

/**
 * Makes a follower forward a put, and then catch up from a snapshot that covers the put's entry. The follower never
 * applies that entry, but must still answer its client (rule F7).
 */
export function forwardPutThenCatchUpBySnapshot(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { cluster } = healed;
  const { server } = picked.follower;
  healed.beginPhase(`server ${server.id} forwards a put and accepts no connections: it must answer later`);
  cluster.network.blockPort(server.id);
  const request = operationRequest(plainPut({ key: "end", value: "skipped" }));
  const timeoutUs = FOLLOWER_UNREACHABLE_AFTER_US + 2 * CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs;
  let isAnswered = false;
  callEtcdApiWithoutRetry(cluster, server, request, { timeoutUs, routed: null }, (answer) => {
    isAnswered = answer !== null;
  });
  healed.runFor(FOLLOWER_UNREACHABLE_AFTER_US);
  healed.runUntilSettled(
    "a request for a snapshot",
    Promise.allSettled([picked.leader.node.maintenance.takeSnapshot()]),
  );
  cluster.network.heal();
  healed.runUntilConverged(`after server ${server.id} accepted connections again`);
  // Accept an error as an answer, because the member's own timeout can expire while it receives a large snapshot.
  healed.runUntil(
    "Pending requests are answered",
    FAULT_DURATION_US,
    () => isAnswered,
    () => {
      return `server ${server.id} has caught up, and does not answer a put that it has forwarded`;
    },
  );
  healed.runUntilConverged("after a forwarded put was answered");
}
