/**
 * Makes a leader resign if it cannot serve clients although its heartbeats get through (rule E13). Three faults are
 * detected:
 *
 * - Followers report that they cannot call the leader (follower-report.ts). The leader transfers its leadership.
 * - Followers are behind and make no progress, although no data is in transit and their disks are not slow. The leader
 *   steps down, because a transfer would need a follower with the complete log.
 * - A follower needs entries or a snapshot that the leader cannot read from disk. The leader transfers its
 *   leadership if the followers can form a quorum without it, and one of them has every committed entry.
 *
 * The first two faults must affect a majority of the voters. Only reachable followers with free disk space count.
 *
 * A new leader does not help if all members have the same fault. After resigning, a member therefore does not resign
 * again until a minute has passed, or some leader has been healthy for a while.
 *
 * A former leader waits before it campaigns again.
 */
import { votersOf } from "../../raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../raft/entry.ts";
import type { AppendEntriesReply } from "../../raft/message.ts";
import { majority } from "../../raft/quorum.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { NodeContext } from "../node-parts.ts";
import { FollowerDiskAndNetworkCheck } from "./follower-report.ts";
import type { ResignationReason } from "../node-event.ts";

const FITNESS_CHECK_INTERVAL_MS = 100;
/**
 * How long replication may stall before the leader steps down. The election that follows takes up to 2 s, so the whole
 * outage lasts less than 5 s.
 */
const REPLICATION_STALL_TIMEOUT_MS = 2500;
/** On long links, a fault must also last this many round trips: more than a lost call and its retry take. */
const ROUND_TRIPS_UNTIL_FAULT = 8;
/**
 * How long a leader must run without a fault to count as healthy, as a multiple of `#replicationStallTimeoutMs`. Once
 * the cluster has a healthy leader, this member's resign cooldown ends early.
 */
const STALL_TIMEOUTS_UNTIL_LEADER_HEALTHY = 2;
/**
 * The minimum time between two resignations of this member, as a multiple of `#replicationStallTimeoutMs`. By default,
 * that is 24 × 2.5 s = 1 minute.
 */
const RESIGN_COOLDOWN_MULTIPLIER = 24;
/**
 * How long a leader that cannot read its files waits for a repair before it resigns, as a multiple of
 * `#replicationStallTimeoutMs`.
 */
const FILE_REPAIR_TIMEOUT_MULTIPLIER = 4;
/**
 * Each time a leader resigns while it cannot read its files, its repair timeout grows by this factor. The same value
 * may be damaged on every member. No other leader could then send a snapshot either, so frequent resignations would not
 * help.
 */
const FILE_REPAIR_TIMEOUT_GROWTH_FACTOR = 4;

/** How long replication to a follower has been stuck at `matchIndex`. */
interface ReplicationStall {
  readonly matchIndex: LogIndex;
  readonly stalledForMs: number;
}

type LeaderFitnessDependencies = Pick<
  NodeContext,
  "raft" | "raftOptions" | "tickMs" | "transport" | "diskSpace" | "onEvent" | "wake"
>;

export class LeaderFitnessCheck {
  onResign: () => void = () => {};
  /** The health information that this server sends to its leader while it is a follower. */
  readonly selfCheckAsFollower: FollowerDiskAndNetworkCheck;
  readonly #dependencies: LeaderFitnessDependencies;
  readonly #replicationStallTimeoutMs: number;
  /** The latest reply of each follower to a heartbeat. */
  readonly #lastHeartbeatReplies = new Map<MemberId, AppendEntriesReply>();
  #stallsByFollower = new Map<MemberId, ReplicationStall>();
  #term: Term = 0;
  #sinceLastCheckMs = 0;
  /** For how long this term has had a leader without a known fault. */
  #leaderHealthyForMs = 0;
  /** The remaining cooldown before this member may give up leadership again. */
  #remainingResignCooldownMs = 0;
  #msSinceDiskReadFailed = Infinity;
  /** For how long the attempts to read the snapshot or the log for a follower have kept failing. */
  #diskReadsFailingForMs = 0;
  #fileRepairTimeoutMs: number;

  constructor(parts: LeaderFitnessDependencies) {
    const electionTimeoutMs = parts.raftOptions.electionTimeoutMaxTicks * parts.tickMs;
    this.#dependencies = parts;
    this.#replicationStallTimeoutMs = Math.max(REPLICATION_STALL_TIMEOUT_MS, electionTimeoutMs);
    this.#fileRepairTimeoutMs = FILE_REPAIR_TIMEOUT_MULTIPLIER * this.#replicationStallTimeoutMs;
    this.selfCheckAsFollower = new FollowerDiskAndNetworkCheck(parts.transport, electionTimeoutMs);
  }

  recordHeartbeatReply(from: MemberId, reply: AppendEntriesReply): void {
    this.#lastHeartbeatReplies.set(from, reply);
  }

  /** Called when the snapshot or log entries that a follower needs cannot be read from the disk. */
  recordFailedRead(): void {
    this.#msSinceDiskReadFailed = 0;
  }

  tick(): void {
    this.#sinceLastCheckMs += this.#dependencies.tickMs;
    if (this.#sinceLastCheckMs < FITNESS_CHECK_INTERVAL_MS) return;
    this.#resignIfUnfit(this.#dependencies.raft.status(), this.#sinceLastCheckMs);
    this.#sinceLastCheckMs = 0;
  }

  get #leastFaultDurationMs(): number {
    const { raft, tickMs } = this.#dependencies;
    return ROUND_TRIPS_UNTIL_FAULT * raft.farthestVoterRoundTripTicks * tickMs;
  }

  #resignIfUnfit(status: RaftStatus, elapsedMs: number): void {
    const { raft, onEvent, wake } = this.#dependencies;
    this.selfCheckAsFollower.checkDiskAndLeaderConnection(status, elapsedMs, this.#leastFaultDurationMs);
    if (status.currentTerm !== this.#term) {
      this.#term = status.currentTerm;
      this.#leaderHealthyForMs = 0;
      this.#stallsByFollower.clear();
    }
    this.#msSinceDiskReadFailed += elapsedMs;
    this.#diskReadsFailingForMs =
      this.#msSinceDiskReadFailed < this.#replicationStallTimeoutMs
        ? this.#diskReadsFailingForMs + elapsedMs
        : 0;
    const why = status.role === "leader" ? this.#detectFault(status, elapsedMs) : null;
    this.#leaderHealthyForMs =
      why === null && status.leaderId !== null ? this.#leaderHealthyForMs + elapsedMs : 0;
    this.#remainingResignCooldownMs =
      this.#leaderHealthyForMs >= STALL_TIMEOUTS_UNTIL_LEADER_HEALTHY * this.#replicationStallTimeoutMs
        ? 0
        : this.#remainingResignCooldownMs - elapsedMs;
    if (why === null || this.#remainingResignCooldownMs > 0) return;
    this.#remainingResignCooldownMs = RESIGN_COOLDOWN_MULTIPLIER * this.#replicationStallTimeoutMs;
    if (this.#diskReadsFailingForMs > 0) this.#fileRepairTimeoutMs *= FILE_REPAIR_TIMEOUT_GROWTH_FACTOR;
    onEvent({ kind: "givingWay", term: this.#term, why });
    this.onResign();
    raft.resignLeadership(why === "entriesDoNotArrive" ? "stepDown" : "transfer");
    wake();
  }

  /** Returns whether the eligible successors are a majority of the voters, and one of them has every committed entry. */
  #canAnotherVoterTakeOver({ configuration, commitIndex }: RaftStatus): boolean {
    const { eligibleSuccessors } = this.#dependencies.raft;
    return (
      eligibleSuccessors.some(({ matchIndex }) => matchIndex >= commitIndex) &&
      eligibleSuccessors.length >= majority(votersOf(configuration).length)
    );
  }

  #detectFault(status: RaftStatus, elapsedMs: number): ResignationReason | null {
    const { configuration, lastLogIndex, commitIndex } = status;
    const { isOutOfFileDescriptors } = this.#dependencies.diskSpace;
    const isRepairOverdue = this.#diskReadsFailingForMs >= this.#fileRepairTimeoutMs;
    if (isRepairOverdue && this.#canAnotherVoterTakeOver(status)) return "diskBlocksFollower";
    let isAnyCutOff = false;
    for (const reply of this.#lastHeartbeatReplies.values()) isAnyCutOff ||= reply.cannotCallLeader === true;
    // If the whole log is committed, replication to a majority cannot be stalled.
    if (commitIndex === lastLogIndex && !isAnyCutOff && !isOutOfFileDescriptors) {
      if (this.#stallsByFollower.size > 0) this.#stallsByFollower.clear();
      return null;
    }
    const waits = new Map<MemberId, ReplicationStall>();
    let cutOff = 0;
    let starved = 0;
    for (const { id, matchIndex } of this.#dependencies.raft.eligibleSuccessors) {
      const reply = this.#lastHeartbeatReplies.get(id);
      if (reply?.term !== this.#term) continue;
      if (reply.cannotCallLeader === true) cutOff += 1;
      if (matchIndex === lastLogIndex || reply.isWritingSlowly === true) continue;
      const before = this.#stallsByFollower.get(id);
      const waitedMs = before?.matchIndex === matchIndex ? before.stalledForMs + elapsedMs : 0;
      const ms = Math.min(waitedMs, this.#dependencies.transport.msSinceUploadProgress?.(id) ?? Infinity);
      waits.set(id, { matchIndex, stalledForMs: ms });
      if (ms >= Math.max(this.#replicationStallTimeoutMs, this.#leastFaultDurationMs)) starved += 1;
    }
    this.#stallsByFollower = waits;
    const needed = majority(Math.max(1, votersOf(configuration).length));
    if (starved >= needed) return "entriesDoNotArrive";
    // A leader that cannot write usually lets its followers catch up before it transfers its leadership. Without file
    // descriptors, it cannot read the entries that they need, and would wait forever. So resign now.
    if (isOutOfFileDescriptors && starved > 0 && this.#canAnotherVoterTakeOver(status))
      return "diskBlocksFollower";
    return cutOff >= needed ? "followersCannotCall" : null;
  }
}
