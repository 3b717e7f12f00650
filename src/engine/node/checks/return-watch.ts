/**
 * Begins an election when another member becomes reachable while there is no leader, as after a start or a partition (E15). The election
 * timeout gives a slow leader its time, and there is none to wait for. If one exists after all, its followers deny the pre-vote.
 */
import type { Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { Transport } from "../transport.ts";

/** A member that starts learns in this time that it is a duplicate, or that its cluster was replaced. */
const START_MS = 150;

interface Parts extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "electionTimeoutMinTicks">;
  readonly transport: Pick<Transport, "reachPeers">;
}

export class ReturnWatch {
  readonly #parts: Parts;
  #term: Term;
  /** At the last look. Infinity: there was a leader. */
  #reached = 0;
  #waitTicks: number;

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#term = parts.raft.status().currentTerm;
    this.#waitTicks = Math.floor(START_MS / parts.tickMs);
  }

  tick(): void {
    const { raft, raftOptions, transport, wake } = this.#parts;
    const { leaderId, currentTerm } = raft.status();
    // A new term means that a candidate is collecting its votes.
    if (currentTerm !== this.#term) this.#waitTicks = raftOptions.electionTimeoutMinTicks;
    this.#term = currentTerm;
    this.#waitTicks = Math.max(0, this.#waitTicks - 1);
    if (leaderId !== null) this.#reached = Infinity;
    if (leaderId !== null || this.#waitTicks > 0) return;
    const before = this.#reached;
    this.#reached = transport.reachPeers?.() ?? 0;
    if (this.#reached <= before) return;
    raft.memberReturned();
    wake();
  }
}
