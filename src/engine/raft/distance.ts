/**
 * Stretches the election timeouts on long links (rule E18). The configured ones hold wherever the round trips allow it.
 *
 * A follower counts in the round trip to its leader: TCP needs more than one to replace a lost packet. A server without
 * a leader counts in the round trip to the farthest voter, because an election may need that voter.
 *
 * The timeout is two to four round trips if that is longer than the configured one. Far candidates are ranked as in an
 * early election (rule E12), because their pre-votes would cross.
 */
import type { RaftOptions } from "./options.ts";

const ROUND_TRIPS_PER_MIN_TIMEOUT = 2;
const ROUND_TRIPS_PER_MAX_TIMEOUT = 4;

/** From this round trip on, messages of different servers often cross, and waiting for a reply costs noticeable time. */
export const LONG_ROUND_TRIP_TICKS = 0.5;

export function minElectionTicks({ electionTimeoutMinTicks }: RaftOptions, roundTripTicks: number): number {
  return Math.max(electionTimeoutMinTicks, Math.floor(ROUND_TRIPS_PER_MIN_TIMEOUT * roundTripTicks));
}

export function maxElectionTicks({ electionTimeoutMaxTicks }: RaftOptions, roundTripTicks: number): number {
  return Math.max(electionTimeoutMaxTicks, Math.floor(ROUND_TRIPS_PER_MAX_TIMEOUT * roundTripTicks));
}
