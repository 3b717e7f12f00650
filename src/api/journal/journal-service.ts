/** Implements the Journal service of raft.proto, and supplies the event list for the cluster's Status reply. */
import { eventKindTraits } from "../../base/observability/event-kinds.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import type { ClusterEvent, EventsArgs, EventsReply, JournalEvent } from "../../net/wire/wire.ts";
import { askMembers, type MemberAnswer } from "../ask-members.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import type { Journal } from "./journal.ts";
import { CLOCK_TOLERANCE_MS, mergeJournals } from "./merge.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { epochSeconds } from "../../base/observability/metrics.ts";
import { formatDuration } from "../../base/format.ts";

/**
 * This table has two uses:
 * - Its keys are the kinds of journal events that the Timeline RPC returns.
 * - Its values are the kinds that these events get in the cluster's Status reply. Null means that Status omits the event.
 */
const STATUS_EVENT_KIND_BY_JOURNAL_KIND: Readonly<Record<string, ClusterEvent["kind"] | null>> = {
  started: "restarted",
  stopped: "unreachable",
  killed: "unreachable",
  crashed: "unreachable",
  failed: "unreachable",
  paused: "unreachable",
  unreachable: "unreachable",
  reachable: "reachable",
  noLeader: null,
  leaderFound: "reachable",
  resigned: null,
  elected: "elected",
  added: "added",
  promoted: "promoted",
  removed: "removed",
};
const MAX_TIMELINE_EVENTS = 150;
const MAX_EVENTS_IN_CLUSTER_STATUS = 50;
/** How long a Timeline call waits for each member. It equals the timeout of a status request. */
const TIMELINE_RPC_TIMEOUT_MS = 500;

/** The journal and identity of the member that serves the call. */
export interface LocalJournalSource {
  readonly identity: Pick<ServerIdentity, "clusterId" | "serverId">;
  readonly journal: Pick<Journal, "events" | "fileError">;
  readonly nowEpochMs: () => number;
  readonly isRoot: (call: CallContext) => boolean;
  /** Returns the ids and names of all members. */
  readonly memberNames: () => readonly { readonly id: MemberId; readonly name: string }[];
}

type JournalMethodName = keyof Handlers<"Journal">;
export type JournalHandlers = Record<
  JournalMethodName,
  (args: EventsArgs, call: CallContext) => Promise<EventsReply>
>;

/**
 * Returns the handlers of the Journal service. `own` is this member's journal, or null at a frontend, which adds the
 * events of `frontendJournal` to those of the members.
 */
export function journalService(
  current: CurrentCluster,
  own: LocalJournalSource | null,
  frontendJournal: Pick<Journal, "events"> = { events: [] },
): JournalHandlers {
  const serve = (method: JournalMethodName, args: EventsArgs, call: CallContext): Promise<EventsReply> =>
    askMembers(
      {
        currentCluster: current,
        incomingCall: call,
        args,
        method: ["Journal", method],
        localMember: own && { identity: own.identity, read: () => readLocalEvents(own, method, args, call) },
        ...(method === "Timeline" && { timeoutMs: TIMELINE_RPC_TIMEOUT_MS }),
      },
      (answers) =>
        mergeReplies(
          answers,
          method === "Events" ? eventsSince(frontendJournal.events, args.sinceMs) : [],
          Math.round(own?.nowEpochMs() ?? 1000 * epochSeconds()),
        ),
    );
  return {
    Events: (args, call) => serve("Events", args, call),
    Timeline: (args, call) => serve("Timeline", args, call),
  };
}

function readLocalEvents(
  own: LocalJournalSource,
  method: JournalMethodName,
  { sinceMs }: EventsArgs,
  call: CallContext,
): EventsReply {
  const { identity, journal } = own;
  const isRedacted = method === "Timeline" || !own.isRoot(call);
  const all = eventsSince(journal.events, sinceMs);
  const events =
    method === "Events"
      ? all
      : all.filter(({ kind }) => kind in STATUS_EVENT_KIND_BY_JOURNAL_KIND).slice(-MAX_TIMELINE_EVENTS);
  const fault = `cannot use its journal, so events may be missing${isRedacted ? "" : `: ${journal.fileError}`}`;
  const warnings = [...(journal.fileError === null ? [] : [fault]), ...droppedEventWarnings(events, sinceMs)];
  return {
    events: isRedacted ? events.map(redactEvent) : events,
    members: own
      .memberNames()
      .map(({ id, name }) => ({ id, name, error: "", warnings: id === identity.serverId ? warnings : [] })),
    isRedacted,
    nowMs: Math.round(own.nowEpochMs()),
  };
}

export function eventsSince(events: readonly JournalEvent[], sinceMs: number): readonly JournalEvent[] {
  return events.filter(({ timeMs, lastMs }) => Math.max(timeMs, lastMs) >= sinceMs);
}

export function droppedEventWarnings(events: readonly JournalEvent[], sinceMs: number): readonly string[] {
  const kinds = new Set(events.filter(({ droppedMs }) => droppedMs > sinceMs).map(({ kind }) => kind));
  return kinds.size === 0
    ? []
    : [`has a full journal, and has dropped its oldest events of these kinds: ${[...kinds].join(", ")}`];
}

function mergeReplies(
  answers: readonly MemberAnswer<EventsReply>[],
  frontendEvents: readonly JournalEvent[],
  nowMs: number,
): EventsReply {
  const replies = answers.flatMap(({ reply }) => reply ?? []);
  const names = replies.flatMap(({ members }) => members);
  // Only a member can tell whether the caller may read a frontend's events.
  const events =
    replies.length === 0 ? [] : mergeJournals([...replies.map((reply) => reply.events), frontendEvents]);
  // If any member redacted its reply, redact all events. The other members may be lagging, and not know yet that the
  // caller has lost the root role.
  const isRedacted = replies.some((reply) => reply.isRedacted);
  const members = answers.map(({ id, reply, error }) => ({
    id,
    name: names.find((each) => each.id === id && each.name !== "")?.name ?? "",
    error,
    warnings:
      reply === null
        ? []
        : [...reply.members.flatMap(({ warnings }) => warnings), ...clockSkewWarnings(reply.nowMs - nowMs)],
  }));
  return { events: isRedacted ? events.map(redactEvent) : events, members, isRedacted, nowMs };
}

function clockSkewWarnings(aheadMs: number): readonly string[] {
  if (Math.abs(aheadMs) <= CLOCK_TOLERANCE_MS) return [];
  const offset = `${formatDuration(Math.abs(aheadMs))} ${aheadMs > 0 ? "ahead" : "behind"}`;
  return [`has a clock that is ${offset}, so its events may be out of order, or outside the range`];
}

function redactEvent(event: JournalEvent): JournalEvent {
  return { ...event, text: eventKindTraits(event.kind).redactedText ?? event.text, user: "", address: "" };
}

/** Converts journal events to the `events` field of a Status reply, which has fewer kinds of events. */
export function toStatusReplyEvents(
  events: readonly JournalEvent[],
  silentSince: ReadonlyMap<MemberId, number>,
): readonly ClusterEvent[] {
  const down = new Set<MemberId>();
  const found = events.flatMap(({ timeMs, kind: detailed, cause, member: id = 0, term }): ClusterEvent[] => {
    const kind = STATUS_EVENT_KIND_BY_JOURNAL_KIND[detailed] ?? null;
    if (kind === null || cause === "first" || (kind === "reachable" && !down.has(id))) return [];
    if (kind === "unreachable") down.add(id);
    else down.delete(id);
    return [{ timeMs, kind, id, term: kind === "elected" ? term : 0 }];
  });
  // Add the outages that are in no journal. An outage is missing if it has only just begun, or if no other member was
  // running to record it.
  for (const [id, timeMs] of silentSince)
    if (!down.has(id)) found.push({ timeMs, kind: "unreachable", id, term: 0 });
  return found.toSorted((a, b) => a.timeMs - b.timeMs).slice(-MAX_EVENTS_IN_CLUSTER_STATUS);
}
