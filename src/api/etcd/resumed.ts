/** Delays local reads after a restart, so that a member never serves an older state than it served before the restart. */
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

/** The longest wait for the member to catch up: enough for an election. */
const MAX_CATCH_UP_WAIT_MS = 3000;
const CATCH_UP_POLL_MS = 20;

/**
 * Waits until this member has caught up after its restart. Rejects with GrpcError well before the call's deadline, so
 * that the client can try another member.
 */
export async function waitUntilCaughtUpAfterRestart(
  node: Node,
  clock: Clock,
  { remainingMs }: Pick<ServerCall, "remainingMs">,
): Promise<void> {
  const deadlineMs = clock.nowMs() + Math.min(MAX_CATCH_UP_WAIT_MS, (remainingMs ?? Infinity) / 2);
  while (!node.hasCaughtUpAfterRestart) {
    if (clock.nowMs() >= deadlineMs) {
      const { leaderId, diskFull } = node.status();
      const ofLeader = leaderId === null ? "there is no leader" : "it is behind the leader";
      const why = diskFull ? "its disk is full" : ofLeader;
      throw new GrpcError(STATUS.unavailable, `this member has not caught up since its start: ${why}`);
    }
    await pause(clock, CATCH_UP_POLL_MS);
  }
}
