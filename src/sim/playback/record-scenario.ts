/** Records a scenario for playback. Scenarios have no clock, so each command, tick and message gets a display duration. */
import { requireDefined } from "../../base/assert.ts";
import type { Message } from "../scenario/cluster.ts";
import type { ScenarioCluster, ScenarioObserver } from "../scenario/scenario-cluster.ts";
import { runScenarioLines, type Scenario } from "../scenario/scenario.ts";
import { ScenarioClusterRecorder, MESSAGE_LATENCY_MS } from "./cluster-recorder.ts";
import type { Recording } from "./recording.ts";

const COMMAND_DISPLAY_MS = 16;
const TICK_MS = 1;
/** The virtual time added after each script line, so that newly sent messages are visibly in flight when playback pauses. */
const DELAY_AFTER_SCRIPT_LINE_MS = 8;
/** The number of comment lines to skip at the top of a scenario: its title, and the rules that it covers. */
const HEADER_LINE_COUNT = 2;

/** A line of a scenario's script that contains commands, together with their output. */
export interface ScriptLine {
  /** The text of the script's comment lines that precede this line. */
  readonly comment: string;
  readonly commands: string;
  readonly output: readonly string[];
  readonly endsAt: number;
}

export interface ScenarioRecording {
  readonly recording: Recording;
  readonly script: readonly ScriptLine[];
}

export function recordScenario(scenario: Scenario): ScenarioRecording {
  let recorder = null as ScenarioRecorder | null;
  const onStart = (cluster: ScenarioCluster): void => {
    recorder = new ScenarioRecorder(cluster);
    cluster.observer = recorder;
  };
  const script: ScriptLine[] = [];
  const comments: string[] = [];
  for (const { line, output } of runScenarioLines(scenario, onStart)) {
    if (output === null) {
      comments.push(line.slice("# ".length));
      continue;
    }
    const comment = comments
      .splice(0)
      .slice(script.length === 0 ? HEADER_LINE_COUNT : 0)
      .join(" ")
      .trim();
    script.push({ comment, commands: line, output, endsAt: recorder?.finishScriptLineAndGetEndMs() ?? 0 });
  }
  return { recording: requireDefined(recorder, "a scenario has commands").recording, script };
}

class ScenarioRecorder extends ScenarioClusterRecorder implements ScenarioObserver {
  beforeCommand(): void {
    this.#advanceTime(COMMAND_DISPLAY_MS);
  }

  beforeTick(): void {
    this.#advanceTime(TICK_MS);
  }

  beforeDeliveryOrLoss(message: Message, isLost: boolean): void {
    this.#advanceTime(
      Math.max(0, this.ensureRecorded(message).sentAt + MESSAGE_LATENCY_MS - this.recording.end),
    );
    this.recordArrivalOrLoss(message, isLost);
  }

  /** Marks the end of a script line as a point where single-stepping pauses, and returns its time. */
  finishScriptLineAndGetEndMs(): number {
    this.#advanceTime(DELAY_AFTER_SCRIPT_LINE_MS);
    this.addPausePoint();
    // A message is drawn until its `endsAt`. For a message in flight, that time is unknown, because the script may
    // never deliver or drop it. Move `endsAt` past the end of the recording, so that the message stays on screen.
    for (const message of this.cluster.inFlightMessages)
      this.ensureRecorded(message).endsAt = this.recording.end + MESSAGE_LATENCY_MS;
    return this.recording.end;
  }

  #advanceTime(ms: number): void {
    this.recordStateChanges();
    this.recording.end += ms;
  }
}
