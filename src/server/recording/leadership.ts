/** Records elections with their causes, the times without a leader, and the members that a leader cannot reach. */
import type { ClientActionAuditor } from "../../api/journal/audit.ts";
import { electionCauseText, electionText, type ElectionCause } from "../../api/journal/event-texts.ts";
import type { Journal } from "../../api/journal/journal.ts";
import type { JournalEvent } from "../../net/wire/wire.ts";
import type { Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import { formatDuration } from "../../base/format.ts";

/**
 * After a start, a missing leader is not recorded as an outage for this long, because members seldom start at the same
 * moment.
 */
const STARTUP_OUTAGE_GRACE_MS = 10_000;
/**
 * A member may already be down when a leader is elected, so the leader cannot know when the outage began. It records
 * the election time minus this offset, so that the journal lists the outage first.
 */
const ASSUMED_OUTAGE_AGE_AT_ELECTION_MS = 10;
const REACHABILITY_EVENT_KINDS: ReadonlySet<string> = new Set([
  "unreachable",
  "reachable",
  "started",
  "elected",
  "added",
]);

export interface LeadershipRecorderDependencies {
  readonly node: Pick<Node, "status" | "health" | "logFeed">;
  readonly journal: Journal;
  readonly audit: ClientActionAuditor;
  readonly clock: Clock;
  readonly nowEpochMs: () => number;
  /** How long a member must be unreachable, or leaderless, before that counts as an outage. */
  readonly outageThresholdMs: number;
  /** Resolves to the other voters that do not answer now. */
  readonly findUnreachableVoters: () => Promise<readonly MemberId[]>;
}

/** How this member has lost its leader, or its leadership. */
interface LeaderLoss {
  cause: ElectionCause;
  /** The time of the last contact with the leader. */
  readonly lastContactAtMs: number;
  /** When to write a "noLeader" event to the journal; Infinity after the event is written. */
  journalEntryDueAtMs: number;
  noLeaderEvent?: JournalEvent;
}

export class LeadershipRecorder {
  /** Set at shutdown, to suppress the events that the shutdown itself causes. */
  isMemberShuttingDown = false;
  readonly #dependencies: LeadershipRecorderDependencies;
  /** The last leader that this member knew. */
  #lastKnownLeader: { readonly id: MemberId; readonly term: Term } | null = null;
  #ongoingLeaderLoss: LeaderLoss | null;
  /**
   * This member's last election win. `silent` is empty unless the previous leader had stopped responding. In that case,
   * it maps the previous leader's id to the time of the last contact.
   */
  #lastElectionWon: { readonly atMs: number; readonly silent: ReadonlyMap<MemberId, number> } | null = null;
  #lastMove: Extract<NodeEvent, { readonly kind: "outranked" }> | null = null;
  /** Whether each follower was unreachable at the last poll. */
  readonly #followerWasUnreachableAtLastPoll = new Map<MemberId, boolean>();

  constructor(parts: LeadershipRecorderDependencies) {
    this.#dependencies = parts;
    const atMs = parts.clock.nowMs();
    this.#ongoingLeaderLoss = {
      cause: "start",
      lastContactAtMs: atMs,
      journalEntryDueAtMs: atMs + Math.max(STARTUP_OUTAGE_GRACE_MS, parts.outageThresholdMs),
    };
  }

  onNodeEvent(event: NodeEvent): void {
    switch (event.kind) {
      case "leaderGone":
        return this.#onLeaderLost("gone");
      case "becamePreCandidate":
        return this.#onLeaderLost("silent");
      // Only the first cause is recorded. In an ordinary election, "becamePreCandidate" comes first. So "transfer" is
      // recorded only if there was no pre-vote, which means that this member is the target of a leadership transfer.
      case "becameCandidate":
        return this.#onLeaderLost("transfer");
      case "becameFollower":
        if (["diskFull", "gaveWay", "removed"].includes(event.reason)) this.#recordStepDown(event.term);
        return this.#onLeaderLost(
          this.#lastKnownLeader?.id === this.#dependencies.node.status().id ? "noMajority" : "silent",
        );
      case "outranked":
        this.#lastMove = event;
        return;
      case "transferStarted":
        return this.#recordStepDown(event.term);
      case "becameLeader":
        return this.#onElected(event.term);
      case "leaderKnown":
        return this.#onLeaderFound(event.leaderId, event.term);
      default:
    }
  }

  /**
   * Records outages in the journal, dated to their beginning. A leader records unreachable followers, and other members
   * record that they have no leader. Brief outages are ignored.
   */
  pollForOutages(): void {
    const { node, clock, journal } = this.#dependencies;
    const { role, leaderId, configuration } = node.status();
    if (role === "leader") return this.#recordFollowerReachabilityChanges();
    if (leaderId !== null || configuration.length === 0) return;
    // Polling must detect a lost leader too, because a member that cannot campaign emits no event when it forgets its
    // leader.
    this.#onLeaderLost("silent");
    if (this.#ongoingLeaderLoss === null || clock.nowMs() < this.#ongoingLeaderLoss.journalEntryDueAtMs)
      return;
    this.#recordLeaderPortClosed();
    this.#ongoingLeaderLoss.journalEntryDueAtMs = Infinity;
    const text = "had no leader: it reached no majority that could elect one";
    this.#ongoingLeaderLoss.noLeaderEvent = journal.record({
      kind: "noLeader",
      cause: this.#ongoingLeaderLoss.cause === "start" ? "start" : "",
      atMs: this.#ongoingLeaderLoss.lastContactAtMs + 1,
      text,
    });
    if (this.#ongoingLeaderLoss.cause !== "start")
      void this.#recordUnreachableVoters(this.#ongoingLeaderLoss.noLeaderEvent);
  }

  /**
   * Records which voters are unreachable. The leader normally records this, but there is no leader now. If this member
   * itself turns out to be partitioned, these events are dropped when the members' journals are merged.
   */
  async #recordUnreachableVoters({ id: seenDuring, timeMs }: JournalEvent): Promise<void> {
    const { journal, findUnreachableVoters } = this.#dependencies;
    for (const member of await findUnreachableVoters()) {
      if (this.isMemberShuttingDown || this.#isRecordedAsUnreachable(member)) continue;
      const text = "stopped responding, and no majority was left";
      journal.storeLocally({
        kind: "unreachable",
        member,
        cause: "silent",
        timeMs: Math.max(0, timeMs - 1),
        seenDuring,
        text,
      });
    }
  }

  #isRecordedAsUnreachable(member: MemberId): boolean {
    const last = this.#dependencies.journal.events.findLast(
      (event) =>
        event.member === member && REACHABILITY_EVENT_KINDS.has(event.kind) && event.seenDuring === undefined,
    );
    return last?.kind === "unreachable";
  }

  #onLeaderLost(cause: ElectionCause): void {
    const { clock, node, outageThresholdMs } = this.#dependencies;
    const nowMs = clock.nowMs();
    const atMs = cause === "gone" || cause === "transfer" ? nowMs : (node.health.leaderLastSeenAtMs ?? nowMs);
    this.#ongoingLeaderLoss ??= {
      cause,
      lastContactAtMs: atMs,
      journalEntryDueAtMs: nowMs + outageThresholdMs,
    };
  }

  #onLeaderFound(id: MemberId, term: Term): void {
    const { journal, clock } = this.#dependencies;
    if (this.#ongoingLeaderLoss?.journalEntryDueAtMs === Infinity) {
      const text = `has a leader again, after ${formatDuration(clock.nowMs() - this.#ongoingLeaderLoss.lastContactAtMs)}`;
      journal.record({ kind: "leaderFound", text });
      // Send the "noLeader" event to the peers again, because no majority was reachable when it happened.
      if (this.#ongoingLeaderLoss.noLeaderEvent !== undefined)
        journal.sendEventToPeers(this.#ongoingLeaderLoss.noLeaderEvent);
    } else if (term !== this.#lastKnownLeader?.term) this.#recordLeaderPortClosed();
    [this.#lastKnownLeader, this.#ongoingLeaderLoss] = [{ id, term }, null];
  }

  #recordLeaderPortClosed(): void {
    if (this.#ongoingLeaderLoss?.cause !== "gone" || this.#lastKnownLeader === null) return;
    const text = "stopped responding: its port was closed, as after a crash";
    this.#dependencies.journal.record({
      kind: "unreachable",
      member: this.#lastKnownLeader.id,
      cause: "gone",
      atMs: this.#ongoingLeaderLoss.lastContactAtMs,
      text,
    });
  }

  #onElected(term: Term): void {
    const { journal, clock, node } = this.#dependencies;
    const nowMs = clock.nowMs();
    const { cause = "start", lastContactAtMs = nowMs } = this.#ongoingLeaderLoss ?? {};
    const former = this.#lastKnownLeader;
    const election = {
      term,
      cause,
      ...(former && { formerLeader: former.id, leaderlessMs: Math.round(nowMs - lastContactAtMs) }),
    };
    journal.record({ kind: "elected", ...election, text: electionText(election) });
    this.#lastElectionWon = {
      atMs: nowMs,
      silent: new Map(former !== null && cause === "silent" ? [[former.id, lastContactAtMs]] : []),
    };
    this.#followerWasUnreachableAtLastPoll.clear();
    this.#onLeaderFound(node.status().id, term);
  }

  #recordStepDown(term: Term): void {
    if (this.isMemberShuttingDown) return;
    const { node, journal, audit } = this.#dependencies;
    const author = audit.authorOf({ kind: "transfer" });
    const move = author === null && this.#lastMove?.term === term ? this.#lastMove : null;
    this.#lastMove = null;
    const cause = author !== null ? "requested" : move !== null ? "outranked" : causeOfResigning(node);
    const text = `began to give up its leadership: ${move === null ? electionCauseText(cause) : moveText(move)}`;
    const event = { kind: "resigned", term, cause, text } as const;
    if (author !== null) return void journal.record({ ...event, ...author });
    const first = journal.storeOrCountRepeat(`resigned ${term} ${cause}`, event);
    if (first === null) return;
    journal.writeEventToLogger(first);
    journal.sendEventToPeers(first);
  }

  #recordFollowerReachabilityChanges(): void {
    const { node, journal, clock, outageThresholdMs } = this.#dependencies;
    const [nowMs, election] = [clock.nowMs(), this.#lastElectionWon];
    if (election === null) return;
    for (const [member, { silentMs, hasReplied }] of node.health.silenceByFollower) {
      const isSilent = silentMs >= outageThresholdMs;
      // `silentMs` is Infinity for a member that was just added and has never replied. That is not an outage.
      if (
        silentMs === Infinity ||
        (!isSilent && !hasReplied) ||
        isSilent === this.#followerWasUnreachableAtLastPoll.get(member)
      )
        continue;
      this.#followerWasUnreachableAtLastPoll.set(member, isSilent);
      // Skip the event if an earlier leader has already recorded this state.
      if (isSilent === this.#isRecordedAsUnreachable(member)) continue;
      if (isSilent) {
        const atMs = hasReplied ? nowMs - silentMs : election.silent.get(member);
        journal.record({
          kind: "unreachable",
          member,
          ...(atMs === undefined
            ? {
                cause: "absent",
                atMs: election.atMs - ASSUMED_OUTAGE_AGE_AT_ELECTION_MS,
                text: "did not respond to the next leader",
              }
            : { cause: "silent", atMs, text: "stopped responding to the leader" }),
        });
      } else journal.record({ kind: "reachable", member, text: "responds again" });
    }
  }
}

const HANDICAP_TEXTS = {
  distance: "it is far from the others or from the clients",
  pauses: "its process keeps standing still",
  uploads: "its link is too narrow for the writes",
} as const;

function moveText({
  why,
  to,
  latencyMs,
  expectedMs,
}: Extract<NodeEvent, { readonly kind: "outranked" }>): string {
  return `${HANDICAP_TEXTS[why]}. It adds about ${formatDuration(latencyMs)} to a write, and member ${to} would add ${formatDuration(expectedMs)}`;
}

function causeOfResigning(node: LeadershipRecorderDependencies["node"]): ElectionCause {
  const { id, diskStalled, diskFull, hasRecentlyResigned, configuration } = node.status();
  if (findMemberById(configuration, id)?.voter !== true) return "removed";
  if (diskStalled) return "diskStalled";
  if (diskFull || node.health.isDiskNearlyFull) return "diskFull";
  return hasRecentlyResigned ? "unfit" : "transfer";
}
