import { assert } from "../../base/assert.ts";
import type { MemberId } from "./entry.ts";

/** Returns how many of `voterCount` servers are a majority. */
export function majority(voterCount: number): number {
  assert(voterCount >= 1, "a cluster without voters");
  return Math.floor(voterCount / 2) + 1;
}

/** Returns whether `servers` includes a majority of `voters`. Non-voters do not count. */
export function hasMajority(voters: readonly MemberId[], servers: ReadonlySet<MemberId>): boolean {
  return voters.filter((voter) => servers.has(voter)).length >= majority(voters.length);
}

/** Returns the largest value that a majority of `voters` has reached. */
export function valueReachedByMajority(
  voters: readonly MemberId[],
  valueOf: (voter: MemberId) => number,
): number {
  const values = voters.map(valueOf);
  const needed = majority(voters.length);
  let reached = -Infinity;
  // With few voters, counting is faster than sorting.
  for (const value of values) {
    let count = 0;
    for (const other of values) if (other >= value) count += 1;
    if (count >= needed && value > reached) reached = value;
  }
  return reached;
}
