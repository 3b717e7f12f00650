/**
 * Starts an election early when a peer becomes reachable and there is no leader, as after a restart or a partition
 * (rule E15). The election timeout protects a slow leader, so it need not be awaited here. If a leader does exist, its
 * followers deny the pre-vote.
 */
import { votersOf } from "../../raft/configuration.ts";
import type { Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { Transport } from "../transport.ts";

/**
 * No early election starts for this long after startup, so that the member can first find out whether it is a duplicate
 * or its cluster was replaced.
 */
const STARTUP_DELAY_MS = 150;

interface Parts extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "electionTimeoutMinTicks" | "heartbeatTicks">;
  readonly transport: Pick<Transport, "reachPeers">;
}

export class PeerReconnectWatch {
  readonly #parts: Parts;
  #term: Term;
  #hasVoted: boolean;
  /**
   * The number of reachable peers at the last poll. An increase triggers an election, so it is set to Infinity to
   * prevent one while there is a leader or a candidate.
   */
  #reachablePeerCount = 0;
  /**
   * Whether this member may campaign early while another candidate's election is undecided. It may do so once per
   * leaderless period, because with slow disks, candidates could otherwise interrupt each other forever.
   */
  #mayPreemptCandidate = true;
  #campaignDelayTicks: number;

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#term = parts.raft.status().currentTerm;
    this.#hasVoted = parts.raft.status().votedFor !== null;
    this.#campaignDelayTicks = Math.floor(STARTUP_DELAY_MS / parts.tickMs);
  }

  tick(): void {
    const { raft, raftOptions, transport, wake } = this.#parts;
    const { leaderId, currentTerm, votedFor, configuration } = raft.status();
    if (currentTerm !== this.#term) this.#delayCampaignForNewTerm(currentTerm);
    if (votedFor !== null && !this.#hasVoted) {
      // After voting, give the candidate a full election timeout, because disks may be slow.
      this.#campaignDelayTicks = raftOptions.electionTimeoutMinTicks;
      this.#reachablePeerCount = Infinity;
    }
    this.#hasVoted = votedFor !== null;
    this.#campaignDelayTicks = Math.max(0, this.#campaignDelayTicks - 1);
    if (leaderId !== null) {
      this.#reachablePeerCount = Infinity;
      this.#mayPreemptCandidate = true;
    }
    if (leaderId !== null || this.#campaignDelayTicks > 0) return;
    const before = this.#reachablePeerCount;
    this.#reachablePeerCount = transport.reachPeers?.() ?? 0;
    // Wait for a reachable majority: a candidate that cannot win would deny the pre-votes of those that can.
    if (
      this.#reachablePeerCount <= before ||
      2 * (this.#reachablePeerCount + 1) <= votersOf(configuration).length
    )
      return;
    raft.peerReconnected();
    wake();
  }

  /**
   * Gives the candidate of a new term a short time to win before this member campaigns. The time is short because a
   * candidate that does not get this member's vote has an older log, and may lose.
   */
  #delayCampaignForNewTerm(term: Term): void {
    this.#term = term;
    this.#hasVoted = false;
    this.#campaignDelayTicks = 3 * this.#parts.raftOptions.heartbeatTicks;
    this.#reachablePeerCount = this.#mayPreemptCandidate ? 0 : Infinity;
    this.#mayPreemptCandidate = false;
  }
}
