import type { NodeContext } from "../node-parts.ts";

const ELECTION_TIMEOUTS_UNTIL_LEADERLESS = 3;
/** Short election timeouts count as this long, because an election also waits for disks. */
const MIN_ELECTION_TIMEOUT_MS = 300;

/** Tells an ordinary election from a lasting absence of a leader, so that streams which require a leader sit out the former. */
export class LeaderAbsence {
  readonly #node: Pick<NodeContext, "raft" | "tickMs">;
  /** Infinity if this process has never known a leader. */
  #absentForMs = Infinity;

  constructor(node: Pick<NodeContext, "raft" | "tickMs">) {
    this.#node = node;
  }

  tick(): void {
    const { raft, tickMs } = this.#node;
    this.#absentForMs = raft.leaderId === null ? this.#absentForMs + tickMs : 0;
  }

  get isLasting(): boolean {
    const { raft, tickMs } = this.#node;
    if (raft.leaderId !== null) return false;
    const timeoutMs = Math.max(MIN_ELECTION_TIMEOUT_MS, raft.minElectionTicks * tickMs);
    return this.#absentForMs >= ELECTION_TIMEOUTS_UNTIL_LEADERLESS * timeoutMs;
  }
}
