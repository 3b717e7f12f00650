/**
 * Moves the leadership to where it serves best (rule E19):
 *
 *   1. Once a second, the leader adds its ranking to a heartbeat, and the follower's reply has its report.
 *   2. From the reports, the leader estimates the latency with each voter as the leader (latency.ts), and ranks them.
 *   3. If the first successor has been much better than the leader for 10 s, the leader announces a rest, and hands over.
 *
 * Every member remembers the rest, so it binds the next leaders too.
 *
 * Much better means more than twice as good, and 20 ms better. A leader that was asked for stays until it has become
 * much worse. A rest lasts at least a minute, but delays no resignation by rule E13. Among successors and candidates,
 * the ranking counts after logs and election timeouts, and before ids.
 */
import { votersOf } from "../../raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../raft/entry.ts";
import type { AppendEntries } from "../../raft/message.ts";
import { majority } from "../../raft/quorum.ts";
import { NO_RANKING, type MemberReport, type RankingNotice } from "../../raft/ranking.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { NodeContext } from "../node-parts.ts";
import {
  findBottleneck,
  latencyApartFromClients,
  latencyWithLeader,
  rankVoters,
  totalMs,
  type ClusterView,
  type Latency,
} from "./latency.ts";
import { OwnReport } from "./own-report.ts";

const RANKING_INTERVAL_MS = 1000;
/** A report or a ranking is forgotten after this time. It allows for a round trip of a second and a lost message. */
const FORGET_AFTER_MS = 4000;
/**
 * Another member is much better if it would take less than this share of the time, and MIN_GAIN_MS less. Among equal
 * links, the member that has all clients takes exactly half, so the share is lower than that by more than the noise.
 */
const MAX_LATENCY_SHARE = 0.45;
const MIN_GAIN_MS = 20;
const MOVE_AFTER_MS = 10_000;
const MIN_REST_MS = 60_000;
const MAX_REST_MS = 24 * 3_600_000;
/** A move has not helped if the next one is due within this multiple of its rest. The rest then grows by as much. */
const REST_GROWTH_FACTOR = 4;
/** Slow uploads are worth a probe, and a warning, from this delay of writes on. */
const NOTABLE_WRITE_DELAY_MS = 500;
/** A narrow link or a CPU limit may show only while the member leads, so it is reported for a while afterwards. */
const REPORT_SICKNESS_FOR_MS = 5 * 60_000;

/** What a leader knows in one term. */
interface Leadership {
  readonly term: Term;
  readonly reports: Map<MemberId, { readonly report: MemberReport; readonly atMs: number }>;
  /** The followers that have got the current notice. */
  readonly notified: Set<MemberId>;
  notice: RankingNotice;
  /** The end of the log at each ranking, as far as it is not committed. */
  uncommittedEnds: { readonly index: LogIndex; readonly atMs: number }[];
  /** If this member was asked to lead, its lowest latency since then. */
  requestedLatencyMs: number;
  outrankedSinceMs: number;
}

export class LeaderPlacement {
  readonly ownReport: OwnReport;
  readonly #node: NodeContext;
  #leadership: Leadership | null = null;
  #nextRankingAtMs = -Infinity;
  /** When this follower last got a ranking, or had no leader. */
  #rankingHeardAtMs = -Infinity;
  /** The term for which a transfer has named this member. */
  #requestedTerm: Term | null = null;
  #lastRest = { beganAtMs: -Infinity, ms: 0 };
  #narrowLink = { bytesPerSecond: 0, atMs: -Infinity };
  #pausesAtMove = { ms: 0, atMs: -Infinity };

  constructor(node: NodeContext) {
    this.#node = node;
    this.ownReport = new OwnReport(node);
  }

  /** The speed of this member's links, if they have recently delayed writes while it led. Otherwise null. */
  get narrowLinkBytesPerSecond(): number | null {
    const { bytesPerSecond, atMs } = this.#narrowLink;
    return this.#node.clock.nowMs() - atMs < REPORT_SICKNESS_FOR_MS ? bytesPerSecond : null;
  }

  /** The wait by pauses for which this member has recently given up the leadership. Otherwise null. */
  get pauseAsLeaderMs(): number | null {
    const { ms, atMs } = this.#pausesAtMove;
    return this.#node.clock.nowMs() - atMs < REPORT_SICKNESS_FOR_MS ? ms : null;
  }

  /** Records that this member was asked to lead `term`. It then stays until it has become much worse than it is now. */
  recordRequestToLead(term: Term): void {
    this.#requestedTerm = term;
    if (this.#leadership?.term === term) this.#leadership.requestedLatencyMs = Infinity;
    this.#nextRankingAtMs = -Infinity;
  }

  /** Returns the heartbeat, with the leader's notice if this follower lacks it. */
  withNotice(to: MemberId, heartbeat: AppendEntries): AppendEntries {
    const leadership = this.#leadership;
    if (leadership?.term !== heartbeat.term || leadership.notified.has(to)) return heartbeat;
    leadership.notified.add(to);
    return { ...heartbeat, ranking: leadership.notice };
  }

  /** Takes the notice of this follower's leader. */
  acceptNotice({ ranks, asksForProbes, restMs }: RankingNotice): void {
    const nowMs = this.#node.clock.nowMs();
    this.#node.raft.setRanking(ranks);
    this.#rankingHeardAtMs = nowMs;
    if (restMs > 0) this.#lastRest = { beganAtMs: nowMs, ms: Math.min(restMs, MAX_REST_MS) };
    if (asksForProbes) this.ownReport.links.probeVoters();
  }

  recordReport(from: MemberId, report: MemberReport): void {
    // A new leader ranks at once, because it may soon be stopped.
    if (this.#leadership?.reports.has(from) === false) this.#nextRankingAtMs = -Infinity;
    this.#leadership?.reports.set(from, { report, atMs: this.#node.clock.nowMs() });
  }

  tick(): void {
    const { raft, raftOptions, clock } = this.#node;
    const nowMs = clock.nowMs();
    if (raft.leaderId !== raftOptions.id) return this.#tickAsFollower(nowMs);
    if (this.#leadership?.term === raft.currentTerm && nowMs < this.#nextRankingAtMs) return;
    this.#nextRankingAtMs = nowMs + RANKING_INTERVAL_MS;
    if (this.#leadership?.term !== raft.currentTerm) this.#leadership = newLeadership(raft.currentTerm);
    this.#rankAndMoveIfDue(this.#leadership, raft.status(), nowMs);
  }

  /** The last ranking serves the next election. It is dropped under a leader that sends none, as one of release 0.8. */
  #tickAsFollower(nowMs: number): void {
    const { raft } = this.#node;
    this.#leadership = null;
    if (raft.leaderId === null || raft.leaderSilenceTicks > 2 * this.#node.raftOptions.heartbeatTicks) return;
    if (nowMs - this.#rankingHeardAtMs > FORGET_AFTER_MS) raft.setRanking(NO_RANKING);
  }

  #rankAndMoveIfDue(leadership: Leadership, status: RaftStatus, nowMs: number): void {
    const { raft } = this.#node;
    const view = this.#viewOf(leadership, status, nowMs);
    const ranks = rankVoters(view);
    raft.setRanking(ranks);
    const to = this.#muchBetterSuccessor(leadership, view, status);
    const bottleneck = findBottleneck(view);
    const asksForProbes = bottleneck !== null && bottleneck.delayMs >= NOTABLE_WRITE_DELAY_MS;
    // A follower's slow uploads are this member's fault only if another leader would do better.
    if (asksForProbes && (bottleneck.from === status.id || to !== null))
      this.#narrowLink = { bytesPerSecond: bottleneck.bytesPerSecond, atMs: nowMs };
    leadership.outrankedSinceMs = to === null ? Infinity : Math.min(leadership.outrankedSinceMs, nowMs);
    const hasAnnounced = leadership.notice.restMs > 0;
    const { beganAtMs, ms: lastRestMs } = this.#lastRest;
    const isDue = nowMs - leadership.outrankedSinceMs >= MOVE_AFTER_MS && nowMs >= beganAtMs + lastRestMs;
    const hasLastMoveHelped = nowMs >= beganAtMs + REST_GROWTH_FACTOR * lastRestMs;
    const restMs = hasLastMoveHelped ? MIN_REST_MS : Math.min(MAX_REST_MS, REST_GROWTH_FACTOR * lastRestMs);
    if (isDue) this.#lastRest = { beganAtMs: nowMs, ms: restMs };
    leadership.notice = { ranks, asksForProbes, restMs: isDue ? restMs : 0 };
    leadership.notified.clear();
    if (hasAnnounced && to !== null) this.#move(view, to);
  }

  #viewOf(leadership: Leadership, status: RaftStatus, nowMs: number): ClusterView {
    const { id, configuration, commitIndex, lastLogIndex } = status;
    const reports = new Map([[id, this.ownReport.read()]]);
    for (const [from, { report, atMs }] of leadership.reports)
      if (nowMs - atMs < FORGET_AFTER_MS) reports.set(from, report);
    leadership.uncommittedEnds = [...leadership.uncommittedEnds, { index: lastLogIndex, atMs: nowMs }].filter(
      ({ index }, at, ends) => index > commitIndex && index !== ends[at - 1]?.index,
    );
    const commitDelayMs = nowMs - (leadership.uncommittedEnds[0]?.atMs ?? nowMs);
    return { leaderId: id, voters: votersOf(configuration), reports, commitDelayMs };
  }

  /** Returns the member that a handover would choose, if it is much better than this leader. Otherwise null. */
  #muchBetterSuccessor(leadership: Leadership, view: ClusterView, status: RaftStatus): MemberId | null {
    const { raft, raftOptions } = this.#node;
    if (this.#requestedTerm === leadership.term) {
      const latencyMs = totalMs(latencyApartFromClients(view));
      leadership.requestedLatencyMs = Math.min(leadership.requestedLatencyMs, latencyMs);
      if (!isMuchLess(leadership.requestedLatencyMs, latencyMs)) return null;
    }
    const [first] = raft.eligibleSuccessors;
    if (first === undefined || status.leaderTransferTarget !== null) return null;
    if ((first.electionTimeoutMs ?? 0) > (raftOptions.electionTimeoutMs ?? Infinity)) return null;
    const [ownMs = 0, firstMs = 0] = [status.id, first.id].map((id) => totalMs(latencyWithLeader(view, id)));
    return ownMs < Infinity && isMuchLess(firstMs, ownMs) ? first.id : null;
  }

  /**
   * A successor needs the whole log. If the uploads are the trouble, that would take long, so the leader abandons
   * the uncommitted entries instead. The members send their pending writes to the next leader.
   */
  #move(view: ClusterView, to: MemberId): void {
    const { raft, clock, onEvent, wake } = this.#node;
    const [own, next] = [latencyWithLeader(view, view.leaderId), latencyWithLeader(view, to)];
    const why = largestGain(own, next);
    const stepsDown = why === "uploads";
    if (stepsDown && raft.eligibleSuccessors.length < majority(view.voters.length)) return;
    const [latencyMs, expectedMs] = [Math.round(totalMs(own)), Math.round(totalMs(next))];
    onEvent({ kind: "outranked", term: raft.currentTerm, to, why, latencyMs, expectedMs });
    if (why !== "distance") this.ownReport.recordResignation();
    if (why === "pauses") this.#pausesAtMove = { ms: this.ownReport.loopDelay.pauseMs, atMs: clock.nowMs() };
    if (stepsDown) raft.resignLeadership("abandon");
    else raft.transferLeadership(null);
    wake();
  }
}

function newLeadership(term: Term): Leadership {
  return {
    term,
    reports: new Map(),
    notified: new Set(),
    notice: { ranks: NO_RANKING, asksForProbes: false, restMs: 0 },
    uncommittedEnds: [],
    requestedLatencyMs: Infinity,
    outrankedSinceMs: Infinity,
  };
}

function isMuchLess(ms: number, otherMs: number): boolean {
  return ms < MAX_LATENCY_SHARE * otherMs && ms <= otherMs - MIN_GAIN_MS;
}

function largestGain(own: Latency, next: Latency): keyof Latency {
  const gainBy = (part: keyof Latency): number => own[part] - next[part];
  return (["distance", "pauses", "uploads"] as const).reduce((a, b) => (gainBy(b) > gainBy(a) ? b : a));
}
