import { assert } from "../../base/assert.ts";
import type { Entry, MemberId, Term } from "../../engine/raft/entry.ts";
import { votersOf } from "../../engine/raft/configuration.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { haveSamePayload, LogMatchingChecker } from "../checks/raft/log-matching.ts";
import type { ManualServer } from "./manual-server.ts";

interface CommittedEntry {
  readonly entry: Entry;
  /** A term in which some server knew the entry to be committed. All leaders of later terms must have the entry. */
  readonly committedInTerm: Term;
}

/**
 * Checks the safety properties of Raft (figure 3) between all servers, after each step. It remembers all entries, votes
 * and leaders, so it also notices a violation by a server that has crashed since.
 */
export class SafetyChecker {
  readonly committedEntries: CommittedEntry[] = [];
  readonly #leaderByTerm = new Map<Term, MemberId>();
  readonly #logMatchingChecker = new LogMatchingChecker();
  readonly #voteByServerAndTerm = new Map<string, MemberId>();
  readonly #checkedLogFingerprints = new Map<MemberId, string>();
  readonly #appliedCountByServer = new Map<MemberId, number>();

  /** The number of terms that had a leader. */
  get countOfTermsWithLeader(): number {
    return this.#leaderByTerm.size;
  }

  /** Checks all safety properties after the server `changed` has handled an input. `servers` includes crashed servers. */
  check(changed: ManualServer, servers: readonly ManualServer[]): void {
    this.#checkElectionSafety(changed);
    this.#checkVote(changed);
    this.#checkLogMatching(changed);
    this.#checkStateMachineSafety(changed, servers);
    this.#checkAtMostOnePendingConfigChange(changed);
    for (const server of servers) this.#checkLeaderCompleteness(server);
  }

  /** Makes the checks of server `id` start over, because a restarted server reapplies the entries that follow its snapshot. */
  onServerRestarted(id: MemberId): void {
    this.#appliedCountByServer.delete(id);
    this.#checkedLogFingerprints.delete(id);
  }

  /**
   * Forgets the vote of server `id` in `term`. A joining server may reuse a removed server's id, and vote differently
   * in the same term.
   */
  onServerJoined(id: MemberId, term: Term): void {
    this.onServerRestarted(id);
    this.#voteByServerAndTerm.delete(`${id} in ${term}`);
  }

  /** Election Safety: at most one leader can be elected in a given term. */
  #checkElectionSafety({ id, status }: ManualServer): void {
    if (status.role !== "leader") return;
    const leader = this.#leaderByTerm.get(status.currentTerm) ?? id;
    assert(leader === id, `${leader} and ${id} both lead term ${status.currentTerm}`);
    this.#leaderByTerm.set(status.currentTerm, id);
  }

  /** A server has at most one durable vote per term, also across restarts. */
  #checkVote({ id, disk }: ManualServer): void {
    const { currentTerm, votedFor } = disk.hardState;
    if (votedFor === null) return;
    const key = `${id} in ${currentTerm}`;
    const before = this.#voteByServerAndTerm.get(key) ?? votedFor;
    assert(before === votedFor, `server ${key} voted for ${before} and for ${votedFor}`);
    this.#voteByServerAndTerm.set(key, votedFor);
  }

  #checkLogMatching(server: ManualServer): void {
    const { status } = server;
    const seen = `${status.firstLogIndex} ${status.lastLogIndex} ${server.termAt(status.lastLogIndex)}`;
    if (this.#checkedLogFingerprints.get(server.id) === seen) return;
    this.#checkedLogFingerprints.set(server.id, seen);
    this.#checkVotersChangeOneAtATime(server);
    const node = {
      status: () => status,
      entryAt: server.entryAt.bind(server),
      termAt: server.termAt.bind(server),
    };
    for (const entry of server.log) this.#logMatchingChecker.checkAppend(entry, node);
  }

  /** State Machine Safety: no two servers apply different entries at the same index. */
  #checkStateMachineSafety(server: ManualServer, servers: readonly ManualServer[]): void {
    const from = this.#appliedCountByServer.get(server.id) ?? 0;
    for (const entry of server.committedEntries.slice(from)) {
      const known = this.committedEntries[entry.index - 1];
      if (known === undefined) this.#checkAndRecordCommit(entry, server, servers);
      else
        assert(
          hasSameTermAndPayload(known.entry, entry),
          `server ${server.id} applies another entry ${entry.index}`,
        );
    }
    this.#appliedCountByServer.set(server.id, server.committedEntries.length);
    this.#checkSnapshot(server);
  }

  /** A snapshot contains only committed entries. */
  #checkSnapshot(server: ManualServer): void {
    const { id, status, appliedIndex } = server;
    const { snapshotIndex } = status;
    assert(snapshotIndex <= appliedIndex, `server ${id} has a snapshot of what it has not applied`);
    const term = this.committedEntries[snapshotIndex - 1]?.entry.term ?? 0;
    const known = server.termAt(snapshotIndex);
    assert(known === term, `server ${id} has a snapshot at ${snapshotIndex} of term ${known}, not ${term}`);
  }

  #checkAndRecordCommit(entry: Entry, server: ManualServer, servers: readonly ManualServer[]): void {
    assert(
      entry.index === this.committedEntries.length + 1,
      `entry ${entry.index} is committed out of order`,
    );
    // Count a server that abstains after losing its disk as if it still had the entry. It may have acknowledged the
    // entry before the loss, and it does not vote until its log has caught up.
    const voters = votersOf(server.status.configuration);
    const durable = servers.filter(
      ({ id, disk }) =>
        voters.includes(id) &&
        (disk.hardState.abstainsUntil !== null ||
          entry.index <= disk.snapshot.index ||
          hasSameTermAndPayload(disk.entryAt(entry.index), entry)),
    );
    assert(
      durable.length >= majority(voters.length),
      `server ${server.id} commits entry ${entry.index}, which is durable on ${durable.length} servers`,
    );
    this.committedEntries.push({ entry, committedInTerm: server.status.currentTerm });
  }

  /** Consecutive configurations differ by at most one voter (dissertation §4.1). */
  #checkVotersChangeOneAtATime({ id, log }: ManualServer): void {
    let before: readonly MemberId[] | null = null;
    for (const { index, payload } of log) {
      if (payload.kind !== "configuration") continue;
      const voters = votersOf(payload.configuration);
      const known = before ?? voters;
      const differing = [
        ...voters.filter((voter) => !known.includes(voter)),
        ...known.filter((voter) => !voters.includes(voter)),
      ];
      assert(
        differing.length <= 1,
        `configuration ${index} of server ${id} changes ${differing.length} votes`,
      );
      before = voters;
    }
  }

  /** Checks that a leader whose no-op is committed has at most one uncommitted membership change (M1 and M2 in RULES.md). */
  #checkAtMostOnePendingConfigChange(server: ManualServer): void {
    const { id, status } = server;
    const { role, commitIndex, noopIndex, configurationIndex } = status;
    if (role !== "leader" || commitIndex < (noopIndex ?? Infinity) || configurationIndex <= commitIndex)
      return;
    const open = server.log.filter(
      ({ index, payload }) => index > commitIndex && payload.kind === "configuration",
    );
    assert(open.length <= 1, `leader ${id} has ${open.length} uncommitted changes`);
  }

  /** Leader Completeness: entries committed in a term are in the logs of all later leaders. */
  #checkLeaderCompleteness(server: ManualServer): void {
    const { id, status } = server;
    if (status.role !== "leader") return;
    const { log } = server;
    const { firstLogIndex, currentTerm } = status;
    for (const { entry, committedInTerm } of this.committedEntries.slice(firstLogIndex - 1)) {
      const has =
        committedInTerm >= currentTerm || hasSameTermAndPayload(log[entry.index - firstLogIndex], entry);
      assert(has, `leader ${id} of term ${status.currentTerm} lacks committed entry ${entry.index}`);
    }
  }
}

function hasSameTermAndPayload(a: Entry | null | undefined, b: Entry): boolean {
  return a?.term === b.term && haveSamePayload(a, b);
}
