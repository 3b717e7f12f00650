/**
 * Merges the members' journals into one timeline that lists each incident once. Peers notice when a member stops
 * responding, but only that member knows, often much later, whether it crashed or was partitioned.
 *
 * Example: member 1 records "2 is unreachable" at 10:00. Member 2 restarts at 10:05 and records "crashed". The result
 * is one crash of member 2 at 10:00.
 */
import type { JournalEvent } from "../../net/wire/wire.ts";
import { electionText, type ElectionCause } from "./event-texts.ts";
import { isMoreCompleteCopyOfEvent } from "./journal.ts";
import type { MemberId } from "../../engine/raft/entry.ts";

/** Reports from two members can describe the same incident only if their times differ by less than this. */
const SAME_INCIDENT_WINDOW_MS = 5000;
/**
 * The clock difference that is tolerated between members. It exceeds the timeout for a member's reply, so that a slow
 * reply is not mistaken for clock skew.
 */
export const CLOCK_TOLERANCE_MS = 2000;

const PARTITION_EVENT_FIELDS = {
  kind: "unreachable",
  cause: "partition",
  text: "was cut off by a network partition: it ran, but had no contact with the leader",
} as const;

/**
 * Descriptions of a crash, keyed by how a peer noticed the outage. The time of the crash is known only for "gone",
 * which means that the member's port was closed.
 */
const CRASH_TEXTS: Readonly<Record<string, string>> = {
  gone: "crashed",
  absent: "was missing at an election, and crashed at an unknown time",
};

/** A mutable copy of an event, to which later events can add details. */
type MutableJournalEvent = { -readonly [Field in keyof JournalEvent]: JournalEvent[Field] };

/** Merges the members' journals into one list of incidents, oldest first. */
export function mergeJournals(journals: readonly (readonly JournalEvent[])[]): readonly JournalEvent[] {
  const copies = new Map<string, JournalEvent>();
  for (const event of journals.flat()) {
    const known = copies.get(event.id);
    if (known === undefined || isMoreCompleteCopyOfEvent(event, known)) copies.set(event.id, event);
  }
  const all = [...copies.values()].toSorted(byTime);
  const certain = mergeIntoIncidents(all.filter(({ seenDuring }) => seenDuring === undefined));
  const incidents = mergeIntoIncidents(all.filter((event) => isCredibleOutageReport(event, certain)));
  backdateUnobservedCrashes(incidents);
  return addElectionCauses(incidents.toSorted(byTime));
}

function mergeIntoIncidents(sorted: readonly JournalEvent[]): readonly MutableJournalEvent[] {
  const outages = new OutageTracker();
  return Array.from(sorted, (event): MutableJournalEvent => ({ ...event })).filter((event) =>
    outages.addIfNewIncident(event),
  );
}

/**
 * Returns whether to trust a report that a peer is down. A report is doubtful if the reporter had no leader at the
 * time, because the reporter may have been partitioned itself.
 */
function isCredibleOutageReport(
  { seenDuring, member, timeMs }: JournalEvent,
  certain: readonly MutableJournalEvent[],
): boolean {
  if (seenDuring === undefined) return true;
  const leaderless = certain.filter(
    (each) => each.kind === "noLeader" && Math.abs(each.timeMs - timeMs) < SAME_INCIDENT_WINDOW_MS,
  );
  return leaderless.some(({ id }) => id === seenDuring) && leaderless.every((each) => each.member !== member);
}

function byTime(a: JournalEvent, b: JournalEvent): number {
  return a.timeMs - b.timeMs;
}

/**
 * Estimates the times of crashes that no peer recorded. Release 0.4 does not record the crash that costs the cluster
 * its quorum, so that crash is dated at the member's restart.
 *
 * When the quorum is lost, every running member records that it has no leader. A member without such an event must have
 * been down already, so its crash is moved to the start of the outage. Two cases need care:
 * - A member that was already partitioned records nothing new. It still counts as running.
 * - A member that has just resumed from a pause may wrongly report no leader. Its report does not start an outage.
 */
function backdateUnobservedCrashes(events: readonly MutableJournalEvent[]): void {
  let outage: { readonly timeMs: number; readonly running: Set<MemberId | undefined> } | null = null;
  const cutOff = new Set<MemberId | undefined>();
  const wokeAtMs = new Map<MemberId | undefined, number>();
  for (const event of events) {
    const { kind, cause, member, timeMs } = event;
    if (kind === "paused") wokeAtMs.set(member, event.lastMs);
    if (kind === "noLeader" || cause === "partition") cutOff.add(member);
    if (["reachable", "leaderFound", "elected", "started"].includes(kind)) cutOff.delete(member);
    const wasPaused = timeMs - (wokeAtMs.get(member) ?? -Infinity) < SAME_INCIDENT_WINDOW_MS;
    if (kind === "noLeader" && cause !== "start" && !wasPaused)
      outage ??= { timeMs, running: new Set(cutOff) };
    if (outage === null) continue;
    const isUnnoticed = kind === "crashed" && (cause === "" || cause === "absent");
    if (isUnnoticed && !outage.running.has(member))
      Object.assign(event, {
        timeMs: outage.timeMs - 1,
        text: "crashed, probably by this time: no member saw it",
      });
    outage.running.add(member);
    if (kind === "elected" || kind === "leaderFound") outage = null;
  }
}

class OutageTracker {
  /** The event that began each member's current outage, or null if the member is known to be back. */
  readonly #openOutages = new Map<MemberId, MutableJournalEvent | null>();

  /** Outages that cannot have begun with a crash, because the unreachable member kept recording events. */
  readonly #outagesWithoutCrash = new Set<MutableJournalEvent>();

  /**
   * Returns true if the event is a new incident. Returns false if it only repeats an earlier incident or was merged
   * into one. Pass the events in chronological order.
   */
  addIfNewIncident(event: MutableJournalEvent): boolean {
    const { member = -1, kind } = event;
    const open = this.#openOutages.get(member);
    switch (kind) {
      case "started":
      case "elected":
      case "added":
        this.#openOutages.set(member, null);
        return true;
      case "reachable":
      case "leaderFound":
        if (open?.kind === "stopped" && event.timeMs - open.timeMs < SAME_INCIDENT_WINDOW_MS) return false;
        this.#openOutages.set(member, null);
        return open !== null;
      case "unreachable":
      case "noLeader":
      case "paused":
      case "crashed":
      case "stopped":
      case "failed":
      case "removed":
        if (
          open &&
          !(kind === "crashed" && this.#outagesWithoutCrash.has(open)) &&
          tryMergeEventIntoOutage(open, event)
        )
          return false;
        this.#openOutages.set(member, event);
        return true;
      // These events come from the Raft log, so they do not show that the member is running.
      case "moved":
      case "promoted":
      case "rejoined":
      case "alarmRaised":
      case "alarmEnded":
        return true;
      default:
        // If a member records an event while its peers cannot reach it, the member has normally not crashed. But if the
        // peers found its port closed ("gone"), its process did end. In that case the event comes from the restarted
        // process, which may not have recorded the crash yet.
        if (open?.cause === "gone") return true;
        if (open?.kind === "unreachable" && event.timeMs - open.timeMs > SAME_INCIDENT_WINDOW_MS)
          this.#outagesWithoutCrash.add(open);
        return true;
    }
  }
}

/**
 * Returns whether the event `later` is part of the outage that began with the event `open`. If so, merges the details
 * of `later` into `open`.
 */
function tryMergeEventIntoOutage(open: MutableJournalEvent, later: MutableJournalEvent): boolean {
  const isClose = later.timeMs - open.timeMs < SAME_INCIDENT_WINDOW_MS;
  const complete = (fields: Partial<MutableJournalEvent>): boolean => Boolean(Object.assign(open, fields));
  if (open.kind === "unreachable" && open.cause !== "partition") {
    if (later.kind === "crashed")
      return complete({
        ...later,
        timeMs: open.timeMs,
        cause: open.cause,
        text: CRASH_TEXTS[open.cause] ?? "stopped responding, and crashed then or later",
      });
    if (later.kind === "noLeader") return complete(PARTITION_EVENT_FIELDS);
    // Merge the two events even if their times differ slightly. An "unreachable" event has the time of the last
    // contact, which can be up to one heartbeat interval before the member stopped.
    if (["stopped", "failed", "paused"].includes(later.kind) && later.timeMs - open.timeMs < 1000)
      return complete({ ...later, timeMs: open.timeMs });
  }
  if (open.kind === "paused") return later.kind === "unreachable" && later.timeMs < open.lastMs;
  if (open.kind === "noLeader")
    return later.kind === "unreachable" && isClose && complete({ ...PARTITION_EVENT_FIELDS, id: later.id });
  // A member with a full disk tells its peers that it is stopping, but cannot save that event in its own journal. At
  // its restart it therefore wrongly reports a crash. Return true without changing `open`, which drops the crash.
  if (later.kind === "crashed") return open.kind === "stopped" || open.kind === "failed";
  return later.kind === "unreachable" || later.kind === "noLeader";
}

/** Sets the cause of each election from the event that ended the previous leadership, such as a crash or a transfer. */
function addElectionCauses(events: readonly MutableJournalEvent[]): readonly JournalEvent[] {
  const explained = new Set<JournalEvent>();
  let former: JournalEvent | null = null;
  /** The events since the last election that could have ended a leadership. */
  let losses: JournalEvent[] = [];
  for (const event of events) {
    // A leader records an event with the cause "requested" when it starts a leadership transfer. If that member resigns
    // or stops before any election, assume that the transfer failed. The request cannot explain the next election, so
    // remove it from `losses`.
    if (event.kind === "resigned" || event.kind === "stopped")
      losses = losses.filter(({ member, cause }) => member !== event.member || cause !== "requested");
    if (leaderLossCause(event) !== null) losses.push(event);
    if (event.kind !== "elected") continue;
    const leader = event.formerLeader ?? (former?.term === event.term - 1 ? former.member : undefined);
    const loss = losses.find((each) => each.member === leader && isCauseOfElection(each, event));
    if (loss !== undefined) {
      // A crash that no peer noticed is dated at the crashed member's restart. That time cannot be used to compute how
      // long the cluster had no leader.
      if (loss.kind !== "crashed" || loss.cause !== "") event.leaderlessMs ??= event.timeMs - loss.timeMs;
      if (mayUnderstateLeaderlessTime(loss, event))
        event.leaderlessMs = Math.max(event.leaderlessMs ?? 0, event.timeMs - loss.timeMs);
      Object.assign(event, {
        formerLeader: leader,
        cause: leaderLossCause(loss),
        user: loss.user,
        address: loss.address,
      });
      event.text = electionText(event);
      if (loss.kind === "resigned") explained.add(loss);
    }
    [former, losses] = [event, []];
  }
  return events.filter((event) => !explained.has(event));
}

/**
 * Returns whether the new leader may have noticed late that the former leader was lost, for example because the new
 * leader was paused. If so, the `leaderlessMs` in its election event may be too short.
 */
function mayUnderstateLeaderlessTime(
  loss: JournalEvent,
  { timeMs, leaderlessMs = Infinity }: JournalEvent,
): boolean {
  const hasEnded = loss.kind === "crashed" || loss.kind === "failed" || loss.cause === "gone";
  return loss.kind === "noLeader" || (hasEnded && timeMs - leaderlessMs - loss.timeMs > CLOCK_TOLERANCE_MS);
}

function isCauseOfElection(loss: JournalEvent, election: JournalEvent): boolean {
  if (mayUnderstateLeaderlessTime(loss, election)) return true;
  const { timeMs, cause, leaderlessMs } = election;
  // A leader can remain the leader after a pause or a transfer request. Such an event therefore explains the election
  // only if the new leader observed the matching cause: "silent" for a pause, and "transfer" for a request.
  if (loss.kind === "paused" && (cause !== "silent" || loss.lastMs < timeMs)) return false;
  if (loss.cause === "requested" && cause !== "transfer") return false;
  if (leaderlessMs === undefined) return loss.kind !== "resigned";
  return Math.abs(timeMs - leaderlessMs - loss.timeMs) < SAME_INCIDENT_WINDOW_MS;
}

function leaderLossCause({ kind, cause }: JournalEvent): ElectionCause | null {
  if (cause === "absent") return null;
  if (kind === "resigned" || kind === "unreachable") return cause as ElectionCause;
  if (kind === "crashed" || kind === "stopped" || kind === "failed" || kind === "paused") return kind;
  return kind === "noLeader" ? "noMajority" : null;
}
