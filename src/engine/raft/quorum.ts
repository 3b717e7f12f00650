import { assert, defined } from "../../base/assert.ts";
import type { ServerId } from "./entry.ts";

/** Returns how many of `voterCount` servers are a majority. */
export function majority(voterCount: number): number {
  assert(voterCount >= 1, "a cluster without voters");
  return Math.floor(voterCount / 2) + 1;
}

/** Returns whether `servers` include a majority of `voters`. Servers that are no voters do not count. */
export function hasMajority(voters: readonly ServerId[], servers: ReadonlySet<ServerId>): boolean {
  return voters.filter((voter) => servers.has(voter)).length >= majority(voters.length);
}

/** Returns the largest value that a majority of `voters` has reached. */
export function reachedByMajority(voters: readonly ServerId[], valueOf: (voter: ServerId) => number): number {
  const descending = voters.map(valueOf).toSorted((a, b) => b - a);
  return defined(descending[majority(voters.length) - 1], "a majority within the voters");
}
