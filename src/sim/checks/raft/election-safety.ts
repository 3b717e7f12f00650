/**
 * Checks Election Safety (Raft §5.2): each term has at most one leader, elected by a majority. Also checks the rules
 * behind it: a server votes once per term, a vote is durable before it is sent, and a server that lost its disk
 * abstains until it has caught up (rule P9).
 */
import type { LogIndex, MemberId, Term } from "../../../engine/raft/entry.ts";
import type { HardState } from "../../../engine/raft/hard-state.ts";
import type { RequestVote } from "../../../engine/raft/message.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { CommittedLog } from "./committed-log.ts";
import type { ConfigurationTracker } from "./configurations.ts";
import type { ExpectedDisk } from "../expected-disk.ts";
import { check } from "../violation.ts";

export class ElectionSafetyChecker {
  readonly #committedLog: CommittedLog;
  readonly #configurationTracker: ConfigurationTracker;
  readonly #expectedDiskOf: (id: MemberId) => ExpectedDisk;
  readonly #leadersByTerm = new Map<Term, MemberId>();
  /** The candidate that got a vote, by "voter/term". */
  readonly #votesByVoterAndTerm = new Map<string, MemberId>();
  /** For each server that joined with new files: the last committed entry at that time. */
  readonly #commitIndexAtJoin = new Map<MemberId, LogIndex>();
  /** Servers that have caught up since they lost their disk. Their hard state on disk may still say that they abstain. */
  readonly #serversCaughtUpAfterDiskLoss = new Set<MemberId>();

  constructor(
    committed: CommittedLog,
    configurations: ConfigurationTracker,
    diskOf: (id: MemberId) => ExpectedDisk,
  ) {
    this.#committedLog = committed;
    this.#configurationTracker = configurations;
    this.#expectedDiskOf = diskOf;
  }

  /** The number of terms that had a leader. */
  get electionCount(): number {
    return this.#leadersByTerm.size;
  }

  /** Returns whether server `id` would abstain from elections if it restarted now. */
  abstains(id: MemberId): boolean {
    return this.#expectedDiskOf(id).hardState.abstainsUntil !== null;
  }

  onServerStarted(id: MemberId): void {
    this.#serversCaughtUpAfterDiskLoss.delete(id);
  }

  /** Records that server `id` joins with new files. `committed` is the cluster's commit index at that time. */
  onServerJoined(id: MemberId, committed: LogIndex): void {
    this.#commitIndexAtJoin.set(id, committed);
  }

  /**
   * Called when server `id` loses its disk and restarts in `currentTerm`. Before the loss, it may have campaigned in
   * higher terms that no other server has heard of. This method forgets its votes for itself in those terms. Voting in
   * them again is safe, because the campaigns ended with the old process.
   */
  onDiskReplaced(id: MemberId, { currentTerm }: HardState): void {
    for (const [vote, candidate] of this.#votesByVoterAndTerm) {
      const [voter, term = 0] = vote.split("/").map(Number);
      if (voter === id && candidate === id && term > currentTerm) this.#votesByVoterAndTerm.delete(vote);
    }
  }

  /** Records that server `id` has caught up after losing its disk, and may vote again. */
  onCaughtUp(id: MemberId): void {
    this.#serversCaughtUpAfterDiskLoss.add(id);
  }

  /**
   * Checks that a server that lost its disk stops abstaining only once it has every entry that it may have acknowledged
   * before (rule P9).
   */
  onPersistBegin(id: MemberId, hardState: HardState | null): void {
    const disk = this.#expectedDiskOf(id);
    const { abstainsUntil } = disk.hardState;
    if (abstainsUntil === null || hardState === null) return;
    const { index, term } = abstainsUntil;
    const next = hardState.abstainsUntil;
    if (next !== null) {
      check("No vote before catching up", next.index === index && next.term === term, () => {
        return `server ${id} abstained until ${index}(${term}), now until ${next.index}(${next.term})`;
      });
      return;
    }
    const { lastIndex } = disk;
    // The disk model has no term for an entry that is only in a snapshot. Such an entry is committed, so use the
    // committed log.
    const lastTerm = disk.termAt(lastIndex) || (this.#committedLog.termAt(lastIndex) ?? 0);
    const hasCaughtUp =
      (lastIndex >= index && lastTerm >= term) || (disk.hardState.hasLostEnd === true && lastTerm > term);
    check("No vote before catching up", hasCaughtUp, () => {
      return `server ${id} abstains until ${index}(${term}) and votes again at ${lastIndex}(${lastTerm})`;
    });
    this.#checkCaughtUpSinceJoin(id);
  }

  /** Checks a vote that server `id` grants to `candidate`. Sending a RequestVote counts as a vote for itself. */
  onVote(id: MemberId, { term, preVote, lastLogIndex, lastLogTerm }: RequestVote, candidate: MemberId): void {
    // A server that lost only the end of its log may still vote for a candidate whose log is at least as up to date as
    // the lost entries (rule P17).
    const { hasLostEnd, abstainsUntil: end } = this.#expectedDiskOf(id).hardState;
    const hasEnd =
      end !== null && (lastLogTerm === end.term ? lastLogIndex >= end.index : lastLogTerm > end.term);
    if (hasLostEnd !== true || !hasEnd) this.#checkMayVote(id, preVote);
    if (!preVote) this.#checkVote(id, term, candidate);
  }

  /**
   * Checks that an abstaining server does not vote. When the server has caught up, it takes a moment to save the end of
   * its abstention to disk. It may already grant pre-votes in that moment, because a pre-vote promises nothing.
   */
  #checkMayVote(id: MemberId, preVote: boolean): void {
    const mayVote = !this.abstains(id) || (preVote && this.#serversCaughtUpAfterDiskLoss.has(id));
    check("No vote before catching up", mayVote, () => {
      return `server ${id} takes part in an election and has not caught up since it lost its disk`;
    });
    this.#checkCaughtUpSinceJoin(id);
  }

  #checkCaughtUpSinceJoin(id: MemberId): void {
    // The server must have stored the last entry that was committed when it joined. It need not still have that entry:
    // it may have caught up, and later lost its log tail.
    const needed = this.#commitIndexAtJoin.get(id) ?? 0;
    const term = this.#committedLog.termAt(needed) ?? 0;
    check(
      "No vote before catching up",
      needed === 0 || this.#expectedDiskOf(id).wasEverDurable(needed, term),
      () => {
        return `server ${id} takes part in elections without entry ${needed}, which was committed when it joined`;
      },
    );
  }

  #checkVote(id: MemberId, term: Term, candidate: MemberId): void {
    const vote = `${id}/${term}`;
    const earlier = this.#votesByVoterAndTerm.get(vote);
    check("One vote per term", earlier === undefined || earlier === candidate, () => {
      return `server ${id} voted for ${earlier} and for ${candidate} in term ${term}`;
    });
    this.#votesByVoterAndTerm.set(vote, candidate);
    const { currentTerm, votedFor } = this.#expectedDiskOf(id).hardState;
    const isDurable = currentTerm > term || (currentTerm === term && votedFor === candidate);
    check("Durable before acknowledged", isDurable, () => {
      return `server ${id} voted for ${candidate} in term ${term}; durable: a vote for ${votedFor} in term ${currentTerm}`;
    });
  }

  onBecameLeader({ id, currentTerm: term }: RaftStatus): void {
    const other = this.#leadersByTerm.get(term);
    check("Election Safety", other === undefined || other === id, () => {
      return `servers ${other} and ${id} both lead term ${term}`;
    });
    this.#leadersByTerm.set(term, id);
    const voters = this.#configurationTracker.votersAccordingTo(id);
    const granted = voters.filter((voter) => this.#hasVotedFor(voter, id, term));
    check("Election Safety", hasMajority(voters, new Set(granted)), () => {
      return `server ${id} leads term ${term} with the votes of [${granted.join()}] of [${voters.join()}]`;
    });
  }

  #hasVotedFor(voter: MemberId, candidate: MemberId, term: Term): boolean {
    if (this.#votesByVoterAndTerm.get(`${voter}/${term}`) === candidate) return true;
    // A sole voter sends no RequestVote, so `#votesByVoterAndTerm` lacks its vote. Look at its hard state instead.
    const { currentTerm, votedFor } = this.#expectedDiskOf(voter).hardState;
    return voter === candidate && currentTerm === term && votedFor === candidate;
  }
}
