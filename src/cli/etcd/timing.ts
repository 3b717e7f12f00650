import type { Config } from "../../base/config/config.ts";
import type { EtcdFlags } from "./flag-table.ts";

const MAX_TICK_MS = 50;

/**
 * Converts --heartbeat-interval and --election-timeout to whole ticks. The heartbeat interval is rounded down, and the
 * election timeout is rounded up. The timeout is at least two heartbeats, or followers would depose a healthy leader.
 * Example: 125 ms and 1000 ms give a tick of 41 ms, a heartbeat of 123 ms, and an election timeout of 1025 to 2050 ms.
 */
export function raftTimingFromFlags(
  flags: Pick<EtcdFlags, "heartbeat-interval" | "election-timeout">,
): Config["raft"] {
  const heartbeatTicks = Math.max(2, Math.ceil(flags["heartbeat-interval"] / MAX_TICK_MS));
  const tickMs = Math.max(1, Math.floor(flags["heartbeat-interval"] / heartbeatTicks));
  const electionTicks = Math.max(2 * heartbeatTicks, Math.ceil(flags["election-timeout"] / tickMs));
  return {
    tickMs,
    heartbeatMs: heartbeatTicks * tickMs,
    electionTimeoutMinMs: electionTicks * tickMs,
    electionTimeoutMaxMs: 2 * electionTicks * tickMs,
  };
}
