/** Implements etcd's WithRequireLeader: a call with the metadata "hasleader: true" fails if this member knows no leader. */
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { Clock } from "../../base/clock.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";

export interface LeaderRequirementContext {
  readonly clock: Clock;
  readonly hasLeader: () => boolean;
  /** The minimum election timeout, used as the interval between leader checks if it exceeds MIN_LEADER_CHECK_INTERVAL_MS. */
  readonly electionTimeoutMs?: number;
}

const MIN_LEADER_CHECK_INTERVAL_MS = 300;
const MAX_CHECKS_WITHOUT_LEADER = 3;

/** Throws GrpcError if the client requires a leader and there is none. */
export function checkHasLeaderIfRequired(
  { hasLeader }: Pick<LeaderRequirementContext, "hasLeader">,
  call: ServerCall,
): void {
  if (requiresLeader(call) && !hasLeader()) throw etcdError("no leader");
}

/**
 * Monitors a long-lived call whose client requires a leader. Rejects with GrpcError at once if no leader is known.
 * Later, it rejects when there has been no leader for three election timeouts.
 */
export async function rejectOnLeaderLoss(
  context: LeaderRequirementContext,
  call: ServerCall,
): Promise<never> {
  checkHasLeaderIfRequired(context, call);
  return new Promise((_, reject) => {
    const checkMs = Math.max(MIN_LEADER_CHECK_INTERVAL_MS, context.electionTimeoutMs ?? 0);
    let checksWithout = 0;
    const check = (): void => {
      if (call.isOver || !requiresLeader(call)) return;
      checksWithout = context.hasLeader() ? 0 : checksWithout + 1;
      if (checksWithout > MAX_CHECKS_WITHOUT_LEADER) reject(etcdError("no leader"));
      else context.clock.setTimer(checkMs, check);
    };
    check();
  });
}

export function requiresLeader(call: ServerCall): boolean {
  return call.header("hasleader") === "true";
}
