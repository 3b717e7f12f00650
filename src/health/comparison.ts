/**
 * Checks whether all members have the same state, while writes continue.
 *
 *   1. Each member makes a linearizable read, and reports its revision.
 *   2. Each reads again, and must now have reached the highest of those revisions.
 *   3. Each hashes its keys at that revision. A compaction or an election in between restarts the comparison.
 *   4. Each hashes its other state (users, leases). That has no history, so all hash it at an agreed upcoming log
 *      index.
 *
 * Example: the first reads return 100, 102 and 101. All members hash revision 102, and one whose second read still
 * returns 101 is reported as different.
 */
import { askAll } from "../base/ask-all.ts";
import { RaftKvError } from "../base/errors.ts";
import { pause, type Clock } from "../base/clock.ts";
import type { MemberVerdict } from "../net/wire/wire.ts";

/** How long an inconclusive comparison is retried. */
const RETRY_TIMEOUT_MS = 3000;
const RETRY_DELAY_MS = 100;
/** How often the members try to hash their non-key state at the same log index. */
const MAX_ATTEMPTS_TO_MEET = 9;

export interface MemberDataHash {
  readonly hash: number;
  /**
   * For a hash of the keys, the member's compacted revision. For a hash of non-key state, such as users and leases, the
   * log index at which it was computed. Two hashes are comparable only if this field is equal.
   */
  readonly compactedRevisionOrLogIndex: number;
}

/** The RPCs that a comparison makes to members. Each has a deadline, and rejects with RaftKvError. */
export interface DataComparisonRpcs {
  /** Makes a linearizable read at the member, and then resolves to the member's current revision. */
  readLinearizableRevision(id: number): Promise<number>;
  hashKeysAt(id: number, revision: number): Promise<MemberDataHash>;
  /** The calls for comparing non-key state, such as users and leases. */
  readonly rest?: {
    appliedIndex(id: number): Promise<number>;
    /**
     * Hashes the non-key state at log index `index`. The member may use another index, so the result's
     * `compactedRevisionOrLogIndex` holds the one actually used.
     */
    hashAt(id: number, index: number): Promise<MemberDataHash>;
  };
}

/** Compares the members' data, and resolves to a verdict for each member. `clusterProblems` turns the verdicts into problems. */
export async function compareDataAcrossMembers(
  ids: readonly number[],
  calls: DataComparisonRpcs,
  clock: Clock,
  timeoutMs: number = Infinity,
): Promise<readonly MemberVerdict[]> {
  for (
    const endMs = clock.nowMs() + Math.min(RETRY_TIMEOUT_MS, timeoutMs);
    ;
    await pause(clock, RETRY_DELAY_MS)
  ) {
    const verdicts = await compareMemberDataOnce(ids, calls);
    const isDecided =
      verdicts.every(({ state }) => state === "equal") || verdicts.some(({ state }) => state === "differs");
    if (isDecided || clock.nowMs() >= endMs) return verdicts.toSorted((a, b) => a.id - b.id);
  }
}

async function compareMemberDataOnce(
  ids: readonly number[],
  calls: DataComparisonRpcs,
): Promise<readonly MemberVerdict[]> {
  const verdicts: MemberVerdict[] = [];
  /** Calls the members that have no verdict yet. */
  const ask = async <T>(what: string, call: (id: number) => Promise<T>): Promise<ReadonlyMap<number, T>> => {
    const answers = new Map<number, T>();
    const undecided = ids.filter((id) => !verdicts.some((each) => each.id === id));
    for (const { member: id, answer } of await askAll(undecided, call)) {
      if (answer instanceof RaftKvError)
        verdicts.push({ id, state: "unknown", why: `${what} failed (${answer.message})` });
      else answers.set(id, answer);
    }
    return answers;
  };
  const read = (): Promise<ReadonlyMap<number, number>> =>
    ask("a linearizable read", (id) => calls.readLinearizableRevision(id));
  const revision = Math.max(0, ...(await read()).values());
  for (const [id, own] of await read()) {
    const why = `it serves revision ${own}, after revision ${revision} was served`;
    if (own < revision) verdicts.push({ id, state: "differs", why });
  }
  const judge = (hashes: ReadonlyMap<number, MemberDataHash>, what: string, whyUnknown: string): void => {
    const all = [...hashes.values()];
    for (const [id, { hash }] of hashes) {
      if (!areHashesComparable(hashes)) verdicts.push({ id, state: "unknown", why: whyUnknown });
      else if (2 * all.filter((each) => each.hash === hash).length <= all.length)
        verdicts.push({ id, state: "differs", why: `${what} have another hash` });
    }
  };
  let hashes = await ask("hashing its keys", (id) => calls.hashKeysAt(id, revision));
  judge(hashes, `its keys at revision ${revision}`, "the members have compacted different revisions");
  const { rest } = calls;
  if (rest !== undefined) {
    let applied = Math.max(0, ...(await ask("its status", (id) => rest.appliedIndex(id))).values());
    for (let attempt = 0, lead = 0; attempt < MAX_ATTEMPTS_TO_MEET; attempt++) {
      const index = applied + lead;
      hashes = await ask("hashing its state", (id) => rest.hashAt(id, index));
      if (areHashesComparable(hashes)) break;
      // No member may have passed the index when the request arrives, and each must reach it soon after. The growth of
      // the log during this attempt shows how far ahead that is, at any distance and rate of writes.
      const reached = Math.max(...hashes.values().map((each) => each.compactedRevisionOrLogIndex));
      lead = reached > index ? 2 * (reached - applied) : Math.floor((reached - applied) / 2);
      applied = reached;
    }
    judge(hashes, "its users, leases and other state", "the members did not reach the same entry in time");
  }
  return ids.map((id) => verdicts.find((each) => each.id === id) ?? { id, state: "equal", why: "" });
}

function areHashesComparable(hashes: ReadonlyMap<number, MemberDataHash>): boolean {
  return (
    new Set(Array.from(hashes.values(), ({ compactedRevisionOrLogIndex }) => compactedRevisionOrLogIndex))
      .size <= 1
  );
}
