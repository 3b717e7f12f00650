/** Checks that servers campaign, step down and answer in time. The deadlines allow for the slowest clock. */
import { unreachable } from "../../../base/assert.ts";
import type { PeerRequest } from "../../../engine/node/peer-message.ts";
import type { MemberId, Term } from "../../../engine/raft/entry.ts";
import type { HardState } from "../../../engine/raft/hard-state.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { Timeline } from "../../world/timeline.ts";
import { describeConfiguration, isVoter, type ConfigurationTracker } from "./configurations.ts";
import { check } from "../violation.ts";

/** The longest election timeout (300 ms), plus 10 % because a server's clock may run slow. */
export const ELECTION_TIMEOUT_US = 300_000 * 1.1;
/** The slack added to each timeout: a few ticks of the server and a few turns of its event loop. */
const TIMEOUT_SLACK_US = 200_000;
/** The time allowed for an immediate reaction: a few turns of the event loop. */
const EVENT_LOOP_SLACK_US = 1000;

/** A running server, as these checks see it. */
export interface ServerViewForTimeoutChecks {
  readonly id: MemberId;
  /**
   * Whether snapshot chunks are queued. Queued chunks have not reached the Raft core, so they have not reset its
   * election timer.
   */
  readonly isReceivingSnapshot: boolean;
  /** Counts the unanswered client calls that arrived before `untilUs` and were accepted by the server as leader. */
  countPendingClientCalls(untilUs: number): number;
  /** Counts the unanswered peer requests that arrived before `untilUs` and must write entries or a vote to disk. */
  countPendingAppendsAndVotes(untilUs: number): number;
}

interface ServerTimestamps {
  resumedFromPauseAtUs: number;
  /**
   * When the server's election timer was last reset. While the server is not allowed to campaign, this tracks the
   * current time.
   */
  electionTimerResetAtUs: number;
  leaderTransferFailedAtUs: number;
  /** When the server was first seen not to lead; null while it leads. */
  lostLeadershipAtUs: number | null;
  leadership: { readonly term: Term; readonly sinceUs: number } | null;
  leaderTransferSinceUs: number;
  removedSinceUs: number;
  /** When the disk was first seen to be full; null while it has space. */
  diskFullSinceUs: number | null;
  /** When each other server last responded to a request. */
  readonly lastResponseAtUsByPeer: Map<MemberId, number>;
}

export class TimeoutChecker {
  readonly #timeline: Timeline;
  readonly #configurationTracker: ConfigurationTracker;
  readonly #timestampsByServer = new Map<MemberId, ServerTimestamps>();

  constructor(timeline: Timeline, configurations: ConfigurationTracker) {
    this.#timeline = timeline;
    this.#configurationTracker = configurations;
  }

  onServerStarted(id: MemberId): void {
    this.#timestampsOf(id).electionTimerResetAtUs = this.#timeline.nowUs;
  }

  /** Records that server `id` has resumed after a pause. */
  onServerResumed(id: MemberId): void {
    const times = this.#timestampsOf(id);
    times.resumedFromPauseAtUs = this.#timeline.nowUs;
    times.electionTimerResetAtUs = this.#timeline.nowUs;
  }

  onLeaderTransferFailed(id: MemberId): void {
    this.#timestampsOf(id).leaderTransferFailedAtUs = this.#timeline.nowUs;
  }

  /**
   * Restarts the election timer. Syncing and loading a snapshot take time after its last chunk, and that time must not
   * count as silence from the leader.
   */
  onSnapshotInstalled(id: MemberId): void {
    this.#timestampsOf(id).electionTimerResetAtUs = this.#timeline.nowUs;
  }

  onPeerResponse(id: MemberId, from: MemberId): void {
    this.#timestampsOf(id).lastResponseAtUsByPeer.set(from, this.#timeline.nowUs);
  }

  /** Records that a server has handled `request`. Returns whether the request should have reset the server's election timer. */
  recordElectionTimerResetIfAny(request: PeerRequest, status: RaftStatus): boolean {
    const isReset = shouldResetElectionTimer(request, status);
    if (isReset) this.#timestampsOf(status.id).electionTimerResetAtUs = this.#timeline.nowUs;
    return isReset;
  }

  /** Returns when the election timer of server `id` was last reset, usually by a message from the leader. */
  electionTimerResetAtUs(id: MemberId): number {
    return this.#timestampsOf(id).electionTimerResetAtUs;
  }

  /** Returns whether a majority of `voters` has responded to server `id`, a leader, within an election timeout. */
  hasRecentMajorityContact(id: MemberId, voters: readonly MemberId[]): boolean {
    const { resumedFromPauseAtUs, lastResponseAtUsByPeer } = this.#timestampsOf(id);
    const sinceUs = this.#timeline.nowUs - ELECTION_TIMEOUT_US - TIMEOUT_SLACK_US;
    // Excuse a leader that has just resumed from a pause: it cannot know yet that its followers' responses are old.
    if (resumedFromPauseAtUs > sinceUs) return true;
    const responding = voters.filter(
      (voter) => voter === id || (lastResponseAtUsByPeer.get(voter) ?? -Infinity) > sinceUs,
    );
    return responding.length >= majority(voters.length);
  }

  /** Checks a server's deadlines after each event. `saved` is the hard state on its disk. */
  checkAfterEvent(server: ServerViewForTimeoutChecks, status: RaftStatus, saved: HardState): void {
    const times = this.#timestampsOf(server.id);
    if (status.role === "leader") {
      times.lostLeadershipAtUs = null;
      this.#checkMajorityResponds(times, status);
      this.#checkGivesUpLeadership(times, status);
    } else {
      this.#checkDeposedLeaderResponds(times, server);
    }
    if (status.diskFull) this.#checkRespondsWithFullDisk(times, server);
    else times.diskFullSinceUs = null;
    // The election timer waits for the disk (rule E17).
    const isSavingTermOrVote =
      status.leaderId === null &&
      (saved.currentTerm !== status.currentTerm || saved.votedFor !== status.votedFor);
    const mayStartElection =
      status.role === "follower" &&
      !status.diskFull &&
      !status.diskStalled &&
      !status.hasRecentlyResigned &&
      saved.abstainsUntil === null &&
      !isSavingTermOrVote &&
      isVoter(status.configuration, status.id) &&
      !server.isReceivingSnapshot;
    if (mayStartElection) this.#checkElectionIsNotOverdue(times, server);
    else times.electionTimerResetAtUs = this.#timeline.nowUs;
  }

  /** Checks that a leader steps down when no majority has responded for two election timeouts (rule E8). */
  #checkMajorityResponds(times: ServerTimestamps, { id, currentTerm: term }: RaftStatus): void {
    const { nowUs } = this.#timeline;
    if (times.leadership?.term !== term) times.leadership = { term, sinceUs: nowUs };
    const allowedUs = 2 * ELECTION_TIMEOUT_US + TIMEOUT_SLACK_US;
    if (nowUs - Math.max(times.resumedFromPauseAtUs, times.leadership.sinceUs) < allowedUs) return;
    const { configuration } = this.#configurationTracker.latestConfigurationOf(id);
    let voters = 0;
    let responding = 0;
    for (const member of configuration) {
      if (!member.voter) continue;
      voters += 1;
      const respondedUs =
        member.id === id ? nowUs : (times.lastResponseAtUsByPeer.get(member.id) ?? -Infinity);
      if (nowUs - respondedUs < allowedUs) responding += 1;
    }
    check("Leader without a majority steps down", responding >= majority(voters), () => {
      return `server ${id} still leads term ${term}, but only ${responding} voters of ${describeConfiguration(configuration)} responded lately`;
    });
  }

  /** Checks that a removed leader soon steps down (rule M4), and that a leadership transfer soon ends. */
  #checkGivesUpLeadership(times: ServerTimestamps, status: RaftStatus): void {
    const { id, leaderTransferTarget, currentTerm, commitIndex } = status;
    const { nowUs } = this.#timeline;
    const isRemoved =
      !isVoter(status.configuration, status.id) &&
      this.#configurationTracker.latestConfigurationOf(id).index <= commitIndex;
    const leadsSinceUs = times.leadership?.sinceUs ?? 0;
    times.leaderTransferSinceUs =
      leaderTransferTarget === null ? nowUs : Math.max(times.leaderTransferSinceUs, leadsSinceUs);
    times.removedSinceUs = isRemoved ? Math.max(times.removedSinceUs, leadsSinceUs) : nowUs;
    const sinceUs = Math.min(times.leaderTransferSinceUs, times.removedSinceUs);
    const waitsUs = nowUs - Math.max(sinceUs, times.resumedFromPauseAtUs, times.leaderTransferFailedAtUs);
    check("Leadership transfer", waitsUs < ELECTION_TIMEOUT_US + TIMEOUT_SLACK_US, () => {
      const why = isRemoved ? "was removed" : `transfers leadership to server ${leaderTransferTarget}`;
      return `server ${id} ${why}, and still leads term ${currentTerm} after ${waitsUs / 1e3} ms`;
    });
  }

  /** Checks that a deposed leader answers all calls that it accepted as leader (rule C5). */
  #checkDeposedLeaderResponds(times: ServerTimestamps, server: ServerViewForTimeoutChecks): void {
    const { nowUs } = this.#timeline;
    times.lostLeadershipAtUs ??= nowUs;
    const pending = server.countPendingClientCalls(times.lostLeadershipAtUs);
    // After a pause, the events that have piled up come first.
    const sinceUs =
      nowUs - Math.max(times.lostLeadershipAtUs, times.resumedFromPauseAtUs + EVENT_LOOP_SLACK_US);
    check("Pending requests are answered", pending === 0 || sinceUs < EVENT_LOOP_SLACK_US, () => {
      return `${pending} clients wait for server ${server.id}, which has not led for ${sinceUs / 1e3} ms`;
    });
  }

  /** Checks that a server with a full disk answers all pending writes, because space may never become free (rule P6). */
  #checkRespondsWithFullDisk(times: ServerTimestamps, server: ServerViewForTimeoutChecks): void {
    const { nowUs } = this.#timeline;
    times.diskFullSinceUs ??= nowUs;
    const clients = server.countPendingClientCalls(0);
    const isNew = nowUs - Math.max(times.diskFullSinceUs, times.resumedFromPauseAtUs) < EVENT_LOOP_SLACK_US;
    const servers = isNew ? 0 : server.countPendingAppendsAndVotes(nowUs - EVENT_LOOP_SLACK_US);
    check("Pending requests are answered", clients + servers === 0, () => {
      return `${clients} clients and ${servers} requests of other servers wait for a write at server ${server.id}, whose disk is full`;
    });
  }

  /** Checks that a voter campaigns if it hears from no leader and grants no vote (rule E4). */
  #checkElectionIsNotOverdue(
    { electionTimerResetAtUs }: ServerTimestamps,
    { id }: ServerViewForTimeoutChecks,
  ): void {
    const silentUs = this.#timeline.nowUs - electionTimerResetAtUs;
    check(
      "Follower without a leader starts an election",
      silentUs < ELECTION_TIMEOUT_US + TIMEOUT_SLACK_US,
      () => `server ${id} has heard from no leader for ${silentUs / 1e3} ms and starts no election`,
    );
  }

  #timestampsOf(id: MemberId): ServerTimestamps {
    return this.#timestampsByServer.getOrInsertComputed(id, () => ({
      resumedFromPauseAtUs: 0,
      electionTimerResetAtUs: 0,
      leaderTransferFailedAtUs: 0,
      lostLeadershipAtUs: null,
      diskFullSinceUs: null,
      leadership: null,
      leaderTransferSinceUs: 0,
      removedSinceUs: 0,
      lastResponseAtUsByPeer: new Map(),
    }));
  }
}

/**
 * Returns whether the request resets the election timer. Only the current leader's AppendEntries (including
 * heartbeats), its snapshot chunks, and a granted vote do.
 */
function shouldResetElectionTimer(
  request: PeerRequest,
  { currentTerm, votedFor, leaderId }: RaftStatus,
): boolean {
  switch (request.kind) {
    case "requestVote":
      return request.term === currentTerm && !request.preVote && request.candidateId === votedFor;
    case "appendEntries":
    case "snapshotChunk":
      return request.term === currentTerm && request.leaderId === leaderId;
    case "timeoutNow":
    case "readIndex":
    case "hashState":
    case "fetchValues":
    case "versions":
      return false;
    default:
      return unreachable(request);
  }
}
