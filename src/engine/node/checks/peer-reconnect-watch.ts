/**
 * Starts an election early when a peer becomes reachable and no leader is known, as after a restart or a partition
 * (rule E15). Skipping the election timeout cannot disrupt an existing leader, because its followers would deny the
 * pre-vote.
 */
import { votersOf } from "../../raft/configuration.ts";
import type { Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { Transport } from "../transport.ts";

/**
 * For this long after startup, a peer that becomes reachable does not trigger an election. That gives the member time
 * to detect that another process uses its id, or that its cluster has been replaced.
 */
const STARTUP_CAMPAIGN_DELAY_MS = 150;

interface ReconnectDetectorDependencies extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "heartbeatTicks">;
  readonly transport: Pick<Transport, "connectAndCountReachablePeers">;
}

export class PeerReconnectDetector {
  readonly #dependencies: ReconnectDetectorDependencies;
  #lastSeenTerm: Term;
  #hasVotedInLastSeenTerm: boolean;
  /**
   * The number of reachable peers at the last poll. An increase triggers an early election. It is set to Infinity,
   * which no count can exceed, if there is a leader or an election that must not be interrupted.
   */
  #reachablePeerCount = 0;
  /**
   * Whether this member may skip its election timeout and campaign while another candidate's election is undecided.
   * This is allowed once per leaderless period, so that candidates with slow disks cannot interrupt each other forever.
   */
  #mayInterruptOngoingElection = true;
  #campaignDelayTicks: number;

  constructor(parts: ReconnectDetectorDependencies) {
    this.#dependencies = parts;
    this.#lastSeenTerm = parts.raft.status().currentTerm;
    this.#hasVotedInLastSeenTerm = parts.raft.status().votedFor !== null;
    this.#campaignDelayTicks = Math.floor(STARTUP_CAMPAIGN_DELAY_MS / parts.tickMs);
  }

  tick(): void {
    const { raft, transport, wake } = this.#dependencies;
    const { leaderId, currentTerm, votedFor, configuration } = raft.status();
    if (currentTerm !== this.#lastSeenTerm) this.#giveOtherCandidateTimeToWin(currentTerm);
    if (votedFor !== null && !this.#hasVotedInLastSeenTerm) {
      // After voting, give the candidate a full election timeout, because disks may be slow.
      this.#campaignDelayTicks = raft.minElectionTicks;
      this.#reachablePeerCount = Infinity;
    }
    this.#hasVotedInLastSeenTerm = votedFor !== null;
    this.#campaignDelayTicks = Math.max(0, this.#campaignDelayTicks - 1);
    if (leaderId !== null) {
      this.#reachablePeerCount = Infinity;
      this.#mayInterruptOngoingElection = true;
    }
    if (leaderId !== null || this.#campaignDelayTicks > 0) return;
    const before = this.#reachablePeerCount;
    this.#reachablePeerCount = transport.connectAndCountReachablePeers?.() ?? 0;
    // Campaign only if a majority is reachable. While this member campaigns, it denies its pre-vote to rivals that it
    // outranks (`outranksCandidate`). So a hopeless campaign could block a member that can win.
    if (
      this.#reachablePeerCount <= before ||
      2 * (this.#reachablePeerCount + 1) <= votersOf(configuration).length
    )
      return;
    raft.handlePeerReconnected();
    wake();
  }

  /**
   * Briefly delays this member's campaign, so that the candidate that started the new term can win. `tick` extends the
   * delay only if this member votes for the candidate. A candidate that is denied the vote, for example because its
   * log is behind, may lose.
   */
  #giveOtherCandidateTimeToWin(term: Term): void {
    this.#lastSeenTerm = term;
    this.#hasVotedInLastSeenTerm = false;
    const { raft, raftOptions } = this.#dependencies;
    this.#campaignDelayTicks =
      3 * raftOptions.heartbeatTicks + Math.floor(2 * raft.farthestVoterRoundTripTicks);
    this.#reachablePeerCount = this.#mayInterruptOngoingElection ? 0 : Infinity;
    this.#mayInterruptOngoingElection = false;
  }
}
