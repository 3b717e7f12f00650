/**
 * Decides whether this follower is so far behind that its clients are better served by another member (rule L8).
 *
 * The measure is what the leader has applied, not what it has committed. So a large entry or a burst that delays all
 * members does not count. The follower is far behind if the leader reported an applied index two seconds ago, and the
 * follower, at its pace since then, needs more than another two seconds to reach that index.
 *
 * Example: two seconds ago, the leader had applied entry 500, and this follower 100. At 350 now, it is about to catch up.
 * At 150, it is far behind. If it is still at 100, its pace is unknown, and it gets two more seconds.
 */
import type { Clock } from "../../../base/clock.ts";
import type { LogIndex, MemberId, Term } from "../../raft/entry.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Transport } from "../transport.ts";

/** The two seconds of the rule, or else this many round trips to the leader, which TCP's slow start can take for a large entry. */
const MIN_PATIENCE_MS = 2000;
const PATIENCE_ROUND_TRIPS = 12;
/** A member that has just started must first be found by the leader, and its pace says little. */
const STARTUP_GRACE_MS = 5000;
const REPORT_INTERVAL_MS = 250;
/** Housekeeping runs at least once a second, so after a longer gap the process has stood still. */
const MAX_OBSERVATION_GAP_MS = 1500;

export interface FollowerLagDependencies {
  readonly clock: Pick<Clock, "nowMs">;
  readonly raft: Pick<Raft, "status">;
  readonly transport: Pick<Transport, "send" | "roundTripMs">;
  readonly machine: {
    readonly appliedIndex: LogIndex;
    readonly isApplying: boolean;
    readonly damagedValueBlockingApply: object | null;
  };
}

interface LeaderReport {
  readonly leaderId: MemberId;
  readonly term: Term;
  readonly leaderAppliedIndex: LogIndex;
  /** This member's applied index when the report arrived. */
  readonly ownAppliedIndex: LogIndex;
  readonly atMs: number;
}

export class FollowerLag {
  readonly #dependencies: FollowerLagDependencies;
  readonly #startedAtMs: number;
  /** The reports that this member has not caught up with, oldest first. Only the oldest can be due. */
  readonly #reports: LeaderReport[] = [];
  #observedAtMs = 0;
  /** The entry that was last seen partly applied, and when it was first seen so. */
  #unfinishedEntry = { index: 0, sinceMs: 0 };
  #nextRequestAtMs = 0;

  constructor(dependencies: FollowerLagDependencies) {
    this.#dependencies = dependencies;
    this.#startedAtMs = dependencies.clock.nowMs();
  }

  /** Returns whether to refuse clients now. While it does, it keeps asking the leader, because no call brings news. */
  isFarBehind(): boolean {
    this.observe();
    const oldest = this.#reports[0];
    if (oldest === undefined || !this.#isDue(oldest)) return false;
    const { machine, raft } = this.#dependencies;
    const { leaderId, currentTerm } = raft.status();
    // During an election, no other member is known to do better.
    if (leaderId !== oldest.leaderId || currentTerm !== oldest.term) {
      this.#reports.length = 0;
      return false;
    }
    const entriesDone = machine.appliedIndex - oldest.ownAppliedIndex;
    const entriesLeft = oldest.leaderAppliedIndex - machine.appliedIndex;
    const ageMs = this.#observedAtMs - oldest.atMs;
    if (entriesLeft * ageMs <= entriesDone * this.#patienceMs(leaderId)) return false;
    this.requestReport();
    return true;
  }

  /** Records that member `leaderId` has applied the log up to `index`. */
  recordReport(leaderId: MemberId, index: LogIndex): void {
    const { clock, machine, raft } = this.#dependencies;
    if (index <= machine.appliedIndex) return;
    this.observe();
    const atMs = clock.nowMs();
    const previousAtMs = this.#reports.at(-1)?.atMs ?? -Infinity;
    if (atMs < this.#startedAtMs + STARTUP_GRACE_MS || atMs < previousAtMs + REPORT_INTERVAL_MS) return;
    const { currentTerm: term, id } = raft.status();
    if (leaderId === id) return;
    this.#observedAtMs = atMs;
    this.#reports.push({
      leaderId,
      term,
      leaderAppliedIndex: index,
      ownAppliedIndex: machine.appliedIndex,
      atMs,
    });
  }

  /** Asks the leader how far it has applied the log, unless it was just asked. */
  requestReport(): void {
    const { clock, raft, transport } = this.#dependencies;
    const { id, leaderId, currentTerm: term } = raft.status();
    if (leaderId === null || leaderId === id || clock.nowMs() < this.#nextRequestAtMs) return;
    this.#nextRequestAtMs = Infinity;
    transport.send(leaderId, { kind: "readIndex", asker: { id, term } }, (reply) => {
      this.#nextRequestAtMs = clock.nowMs() + REPORT_INTERVAL_MS;
      if (reply?.kind === "readIndexReply") this.recordReport(leaderId, reply.appliedIndex ?? 0);
    });
  }

  /** Drops the reports that no longer count. Called in each housekeeping. */
  observe(): void {
    const reports = this.#reports;
    const { clock, machine } = this.#dependencies;
    while (reports.length > 0 && (reports[0] as LeaderReport).leaderAppliedIndex <= machine.appliedIndex)
      reports.shift();
    if (reports.length === 0) return;
    const nowMs = clock.nowMs();
    // A pause or a long entry says nothing about how fast the waiting entries will be applied.
    if (nowMs - this.#observedAtMs > MAX_OBSERVATION_GAP_MS || this.#isApplyingLongEntry(nowMs))
      reports.length = 0;
    this.#observedAtMs = nowMs;
    while (reports[1] !== undefined && this.#isDue(reports[1])) reports.shift();
  }

  /** Returns whether the report is old enough for a verdict. No progress at all may mean that one large batch is on its way. */
  #isDue({ leaderId, ownAppliedIndex, atMs }: LeaderReport): boolean {
    const hasProgressed = this.#dependencies.machine.appliedIndex > ownAppliedIndex;
    return this.#observedAtMs - atMs >= (hasProgressed ? 1 : 2) * this.#patienceMs(leaderId);
  }

  #isApplyingLongEntry(nowMs: number): boolean {
    const { isApplying, appliedIndex, damagedValueBlockingApply } = this.#dependencies.machine;
    if (!isApplying || damagedValueBlockingApply !== null) return false;
    if (this.#unfinishedEntry.index !== appliedIndex + 1)
      this.#unfinishedEntry = { index: appliedIndex + 1, sinceMs: nowMs };
    return nowMs - this.#unfinishedEntry.sinceMs >= REPORT_INTERVAL_MS;
  }

  #patienceMs(leaderId: MemberId): number {
    const roundTripMs = this.#dependencies.transport.roundTripMs?.(leaderId) ?? 0;
    return Math.max(MIN_PATIENCE_MS, PATIENCE_ROUND_TRIPS * roundTripMs);
  }
}
