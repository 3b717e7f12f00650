import type { SimulationSettings } from "../settings.ts";
import { settingsFromSeed } from "../settings.ts";
import { settingsDifference } from "../settings-text.ts";
import type { SimulationResult } from "../result.ts";
import { simulate } from "../simulation.ts";
import { describeEvent, isRoutineMessageEvent } from "../trace-text.ts";
import { PHASE_EVENT_SUBJECT, type TraceEvent } from "../trace.ts";

interface RunPhase {
  readonly startedAtUs: number;
  readonly description: string;
}

/** A run together with its trace as text. */
export interface RecordedRun {
  readonly result: SimulationResult;
  readonly phases: readonly RunPhase[];
  /** The last events of the run, oldest first. Heartbeats and other routine messages are omitted. */
  readonly lastEvents: readonly string[];
  /** All events; empty if they were not asked for. */
  readonly trace: readonly string[];
}

const MAX_RECENT_EVENTS = 40;

export function recordRun(seed: number, settings: SimulationSettings, withTrace = false): RecordedRun {
  const trace: string[] = [];
  const lastEvents = new RecentEventBuffer();
  const phases: RunPhase[] = [];
  const onTrace = (event: TraceEvent): void => {
    if (withTrace) trace.push(describeEvent(event));
    if (!isRoutineMessageEvent(event)) lastEvents.add(event);
    if (event.subject === PHASE_EVENT_SUBJECT)
      phases.push({ startedAtUs: event.atUs, description: event.what });
  };
  const result = simulate({ seed, settings, onTrace });
  return { result, phases, lastEvents: lastEvents.describe(), trace };
}

/** Keeps the most recent trace events, and collapses consecutive messages of the same kind into one. */
class RecentEventBuffer {
  readonly #collapsedEvents: { event: TraceEvent; count: number }[] = [];

  add(event: TraceEvent): void {
    const last = this.#collapsedEvents.at(-1);
    if (last !== undefined && isSameKindOfMessage(last.event, event)) {
      last.event = event;
      last.count += 1;
      return;
    }
    this.#collapsedEvents.push({ event, count: 1 });
    if (this.#collapsedEvents.length > MAX_RECENT_EVENTS) this.#collapsedEvents.shift();
  }

  describe(): readonly string[] {
    return this.#collapsedEvents.map(
      ({ event, count }) => `${describeEvent(event)}${count === 1 ? "" : ` (the last of ${count})`}`,
    );
  }
}

function isSameKindOfMessage(a: TraceEvent, b: TraceEvent): boolean {
  return (
    a.message !== undefined &&
    a.message.kind === b.message?.kind &&
    a.subject === b.subject &&
    a.what === b.what
  );
}

/** Returns the command line that replays the run with a trace. */
export function commandLineForReplay({ seed, settings }: SimulationResult): string {
  const changes = settingsDifference(settings, settingsFromSeed(seed));
  const option = Object.keys(changes).length === 0 ? "" : ` --settings '${JSON.stringify(changes)}'`;
  return `raftkv simulate --seed ${seed}${option} --trace`;
}
