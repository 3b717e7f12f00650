import { useEffect, useState } from "preact/hooks";
import { levelOf } from "../../../base/observability/event-kinds.ts";
import type { ClusterStatus, EventsReply, JournalEvent } from "../../../net/wire/wire.ts";
import { call, type Rights } from "../api.ts";
import { formatCount, formatMoment, messageOf, utf8Of } from "../format.ts";
import type { Tone } from "../health.ts";
import { usePolling, type Polled } from "../hooks.ts";
import { formatName } from "../load/name.ts";
import { memberName } from "../../../health/naming.ts";

const POLL_MS = 30_000;

/** Members record the events of a failure within seconds after their status shows it. */
const FAST_POLL_MS = 1000;
const FAST_FOR_MS = 6000;

const TONES = { info: "muted", warn: "warning", error: "bad" } as const;

/** The kinds that tell whether a member runs. */
const LIFE_KINDS: ReadonlySet<string> = new Set(["started", "stopped", "crashed", "failed", "reachable"]);

export interface ShownEvent extends JournalEvent {
  readonly tone: Tone;
  /** The repeats and the author. */
  readonly detail: string;
}

export interface Journal extends EventsReply {
  /** Without the warnings that are only lines of a log, such as slow calls. Under load, those outnumber all other events. */
  readonly events: readonly ShownEvent[];
  readonly withLogWarnings: readonly ShownEvent[];
}

export function useJournal({ members }: ClusterStatus, { authEnabled, user }: Rights): Polled<Journal> {
  const state = members.map(({ server }) => `${server?.term} ${server?.role}`).join();
  const [settled, setSettled] = useState(state);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(state), FAST_FOR_MS);
    return () => clearTimeout(timer);
  }, [state]);
  const fetchJournal = async (): Promise<Journal> => {
    const reply = await call<EventsReply>(authEnabled && user === "" ? "raftkv/Timeline" : "raftkv/Events");
    const all = reply.events.map((event) => shownEvent(event, reply.members));
    return { ...reply, events: all.filter(({ kind }) => kind !== "warning"), withLogWarnings: all };
  };
  return usePolling(fetchJournal, state === settled ? POLL_MS : FAST_POLL_MS, `${state} ${authEnabled}`);
}

function shownEvent(event: JournalEvent, members: EventsReply["members"]): ShownEvent {
  const { kind, member, text, user, address, repeats, lastMs, droppedMs } = event;
  const details = [
    repeats > 0 && `${formatCount(repeats + 1)} times until ${formatMoment(lastMs)}`,
    droppedMs > 0 && `events of this kind up to ${formatMoment(droppedMs)} were dropped`,
    address !== "" && `from ${address}`,
    // The user name is last, so that no name can pass for an address.
    user !== "" && `by ${formatName(utf8Of(user))}`,
  ];
  return {
    ...event,
    tone: kind === "elected" ? "accent" : TONES[levelOf(kind)],
    text: member === undefined ? messageOf(text) : `${memberName(members, member)} ${text}`,
    detail: details.filter(Boolean).join(" · "),
  };
}

/** Returns when a member was stopped cleanly; null unless that is the last sign of it. */
export function stoppedAt(
  events: readonly Pick<JournalEvent, "kind" | "member" | "timeMs">[],
  id: number,
): number | null {
  const last = events.findLast(({ kind, member }) => member === id && LIFE_KINDS.has(kind));
  return last?.kind === "stopped" ? last.timeMs : null;
}
