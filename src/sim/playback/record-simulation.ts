/** Records a simulated seed for playback. The simulator needs Bun, so this file does not run in a browser. */
import { decodeCommand } from "../../engine/kv/commands/command-codec.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { SimulationSettings } from "../settings.ts";
import { simulate } from "../simulation.ts";
import { describeEventBody } from "../trace-text.ts";
import { PHASE_EVENT_SUBJECT, type TraceEvent } from "../trace.ts";
import type { SimCluster } from "../world/cluster.ts";
import {
  classifyMessageForPlayback,
  PlaybackRecorder,
  toRecordedState,
  messageCategory,
} from "./recorder.ts";
import type { SimulationRecording } from "./recording.ts";

const VIRTUAL_MS_PER_REAL_SECOND = 20;
/** The flight time to display for a message without a known latency, because it was dropped at once or delayed by a partition. */
const LATENCY_SHOWN_IF_UNKNOWN_US = 2000;
const MAX_ENTRY_CHARACTERS = 40;

const NOTABLE_EVENT_SOURCES = /^(?:server|network|operator|phase)/;
const ROUTINE_EVENTS: ReadonlySet<string> = new Set(["snapshotTaken", "compacted"]);

/** Runs a seed and records it. */
export function recordSimulation(seed: number, settings: SimulationSettings): SimulationRecording {
  const recorder = new PlaybackRecorder(VIRTUAL_MS_PER_REAL_SECOND, ({ command }) =>
    describeCommand(decodeCommand(command)).slice(0, MAX_ENTRY_CHARACTERS),
  );
  const { violation } = simulate({
    seed,
    settings,
    onTrace: (event) => addTraceEvent(recorder, event),
    afterEachActionOrFault: (cluster) => recordClusterState(recorder, cluster),
  });
  return {
    seed,
    violation: violation && `${violation.property}: ${violation.message}`,
    recording: recorder.recording,
  };
}

function recordClusterState(
  recorder: PlaybackRecorder,
  { timeline, servers, network, checks }: SimCluster,
): void {
  recorder.recording.end = timeline.nowUs / 1000;
  for (const { id, node, isPaused } of servers) {
    if (node === null) {
      recorder.recordServerDown(id);
      continue;
    }
    const state = toRecordedState(node.status());
    recorder.recordServerState(
      isPaused ? { ...state, remark: "paused" } : state,
      checks.nodeViewIncludingEvictedEntries(node).entryAt,
    );
  }
  recorder.recordCutLinks((from, to) => network.isLinkUp(from, to));
}

function addTraceEvent(recorder: PlaybackRecorder, event: TraceEvent): void {
  const { atUs, subject, what, message, latencyUs } = event;
  const text = describeEventBody(event);
  recorder.recording.end = atUs / 1000;
  if (message === undefined) {
    const isRoutine = !NOTABLE_EVENT_SOURCES.test(subject) || ROUTINE_EVENTS.has(what);
    recorder.recordEvent(
      `${subject}${subject === PHASE_EVENT_SUBJECT || subject === "network" ? ":" : ""} ${text}`,
      isRoutine,
    );
    return;
  }
  const [from = 0, to = 0] = subject.split(" -> ").map(Number);
  const flightUs = latencyUs || LATENCY_SHOWN_IF_UNKNOWN_US;
  // The trace logs most messages when they arrive, so subtract the latency to get the send time. A randomly dropped
  // message is logged when it is sent.
  const sentUs = what === "is lost" ? atUs : atUs - flightUs;
  recorder.recording.messages.push({
    from,
    to,
    topic: messageCategory(message),
    kind: classifyMessageForPlayback(message),
    text,
    sentAt: sentUs / 1000,
    endsAt: (sentUs + flightUs) / 1000,
    isLost: !what.startsWith("arrives"),
  });
  recorder.addPausePoint();
}

function describeCommand(command: Command): string {
  if (command.kind === "put") return `${command.key}=${command.value}`;
  return command.kind === "operation" ? command.operation.kind : command.kind;
}
