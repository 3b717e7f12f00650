/**
 * Begins an election when another member becomes reachable while there is no leader, as after a start or a partition (E15). The election
 * timeout gives a slow leader its time, and there is none to wait for. If one exists after all, its followers deny the pre-vote.
 */
import { votersOf } from "../../raft/configuration.ts";
import type { Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { Transport } from "../transport.ts";

/** A member that starts learns in this time that it is a duplicate, or that its cluster was replaced. */
const START_MS = 150;

interface Parts extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "electionTimeoutMinTicks" | "heartbeatTicks">;
  readonly transport: Pick<Transport, "reachPeers">;
}

export class ReturnWatch {
  readonly #parts: Parts;
  #term: Term;
  #hasVoted: boolean;
  /** At the last look. Infinity: there was a leader or a candidate. */
  #reached = 0;
  /** Only one candidate is overtaken until there is a leader: with slow disks, members would overtake each other for ever. */
  #mayOvertake = true;
  #waitTicks: number;

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#term = parts.raft.status().currentTerm;
    this.#hasVoted = parts.raft.status().votedFor !== null;
    this.#waitTicks = Math.floor(START_MS / parts.tickMs);
  }

  tick(): void {
    const { raft, raftOptions, transport, wake } = this.#parts;
    const { leaderId, currentTerm, votedFor, configuration } = raft.status();
    if (currentTerm !== this.#term) this.#awaitCandidate(currentTerm);
    if (votedFor !== null && !this.#hasVoted) {
      // The candidate gets its time, because disks may be slow.
      this.#waitTicks = raftOptions.electionTimeoutMinTicks;
      this.#reached = Infinity;
    }
    this.#hasVoted = votedFor !== null;
    this.#waitTicks = Math.max(0, this.#waitTicks - 1);
    if (leaderId !== null) {
      this.#reached = Infinity;
      this.#mayOvertake = true;
    }
    if (leaderId !== null || this.#waitTicks > 0) return;
    const before = this.#reached;
    this.#reached = transport.reachPeers?.() ?? 0;
    // In an early election, a member that cannot win would deny the pre-votes of those that can.
    if (this.#reached <= before || 2 * (this.#reached + 1) <= votersOf(configuration).length) return;
    raft.memberReturned();
    wake();
  }

  /** A candidate without this member's vote has an older log, and may get no other vote either. So this member stands soon. */
  #awaitCandidate(term: Term): void {
    this.#term = term;
    this.#hasVoted = false;
    this.#waitTicks = 3 * this.#parts.raftOptions.heartbeatTicks;
    this.#reached = this.#mayOvertake ? 0 : Infinity;
    this.#mayOvertake = false;
  }
}
