/** Implements the Upgrades service of raft.proto. The leader executes its call. */
import { NO_PERMISSIONS_REQUIRED } from "../../auth/rights.ts";
import type { UpgradeObstacle } from "../../engine/node/checks/version-check.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPC } from "../../net/methods.ts";
import { etcdError, grpcErrorWithReason } from "../../net/wire/etcd-errors.ts";
import type { LeaderOnlyRequestHandler } from "../../routing/writes/forward-handler.ts";
import { serveUnary, type ServedMethod } from "../calls/pipeline.ts";
import type { ClusterContext } from "../etcd/cluster/cluster-service.ts";

/** How long members get to answer and catch up. The caller's deadline can shorten it. */
const PATIENCE_MS = 1500;

const OBSTACLE_TEXTS: Readonly<Record<UpgradeObstacle["why"], string>> = {
  silent: "does not answer: start or remove it",
  older: "runs an older release: upgrade it",
  behind: "has not caught up: try again later",
};

export function createFinishUpgradeMethod(context: ClusterContext): ServedMethod {
  const { node, access, clock } = context;
  const rpc = RPC.Upgrades.FinishUpgrade;
  // Only members of this release read the leader's answer, which is the reply as JSON.
  const finishAtLeader: LeaderOnlyRequestHandler = async (_, timeoutMs) => {
    const outcome = await node.versions.finishUpgrade(clock.nowMs() + Math.min(PATIENCE_MS, timeoutMs / 4));
    if (outcome.kind === "unknown") throw etcdError("request timed out");
    if (outcome.kind === "refused") throw refusal(context, outcome.obstacles);
    const reply = { clusterVersion: node.clusterVersion, isUnchanged: outcome.kind === "unchanged" };
    return Buffer.from(JSON.stringify(reply));
  };
  // The call can be repeated, so it need not count as a change.
  const ask = access.registerHandlerToRunOnLeader(rpc.path, finishAtLeader);
  return serveUnary(context, rpc, async (_, call, request) => {
    try {
      return JSON.parse((await ask(call, request, NO_PERMISSIONS_REQUIRED)).toString());
    } catch (error) {
      const { leaderId } = node.status();
      const isLeaderOlder = error instanceof GrpcError && error.status === STATUS.unimplemented;
      throw isLeaderOlder && leaderId !== null ? refusal(context, [{ id: leaderId, why: "older" }]) : error;
    }
  });
}

function refusal({ members }: ClusterContext, obstacles: readonly UpgradeObstacle[]): GrpcError {
  const reasons = obstacles.map(({ id, why }) => {
    const name = Buffer.from(members.list().find((each) => each.id === id)?.name ?? "", "latin1").toString();
    return `server ${id}${name === "" ? "" : ` (${name})`} ${OBSTACLE_TEXTS[why]}`;
  });
  const why = reasons.join("; ") || "the members are changing, or too slow to answer: try again later";
  return grpcErrorWithReason(
    "other",
    STATUS.failedPrecondition,
    `the upgrade cannot be finished, because ${why}`,
  );
}
