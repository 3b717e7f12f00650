/** Implements etcd's WithRequireLeader: a call with the metadata "hasleader: true" fails if this member has no leader. */
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { Clock } from "../../base/clock.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";

export interface LeaderRequirementContext {
  readonly clock: Clock;
  /** Stays true during an ordinary election (engine/node/checks/leader-absence.ts). */
  readonly hasLeader: () => boolean;
}

const LEADER_CHECK_INTERVAL_MS = 300;

/** Throws GrpcError if the client requires a leader and there is none. */
export function checkHasLeaderIfRequired(
  { hasLeader }: Pick<LeaderRequirementContext, "hasLeader">,
  call: ServerCall,
): void {
  if (requiresLeader(call) && !hasLeader()) throw etcdError("no leader");
}

/** Monitors a long-lived call whose client requires a leader. Rejects with GrpcError when there is none. */
export async function rejectOnLeaderLoss(
  context: LeaderRequirementContext,
  call: ServerCall,
): Promise<never> {
  checkHasLeaderIfRequired(context, call);
  return new Promise((_, reject) => {
    const check = (): void => {
      if (call.isOver || !requiresLeader(call)) return;
      if (context.hasLeader()) context.clock.setTimer(LEADER_CHECK_INTERVAL_MS, check);
      else reject(etcdError("no leader"));
    };
    check();
  });
}

export function requiresLeader(call: ServerCall): boolean {
  return call.header("hasleader") === "true";
}
