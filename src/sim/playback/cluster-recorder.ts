import { defined } from "../../base/assert.ts";
import type { Message } from "../scenario/cluster.ts";
import { ELECTION_TIMEOUT_MAX_TICKS, type ScenarioCluster } from "../scenario/scenario-cluster.ts";
import { messageText } from "../scenario/scenario-text.ts";
import { commandText } from "../scenario/text-command.ts";
import { DOWN_STATE, messageKindOf, PlaybackRecorder, stateOf, topicOf } from "./recorder.ts";
import type { RecordedMessage } from "./recording.ts";

/** How long a message travels, unless a scenario holds it back. */
export const LATENCY_MS = 20;

/** Virtual milliseconds per second of playback, chosen so that a message takes half a second on screen. */
const VIRTUAL_MS_PER_SECOND = 2 * LATENCY_MS;

/** Records the cluster of a scenario, or the live one. */
export class ClusterRecorder extends PlaybackRecorder {
  protected readonly cluster: ScenarioCluster;
  readonly #recorded = new WeakMap<Message, RecordedMessage>();

  constructor(cluster: ScenarioCluster) {
    super(VIRTUAL_MS_PER_SECOND, (payload) => commandText(payload) ?? "");
    this.cluster = cluster;
    this.addChanges();
  }

  /** Records the servers, the links, and the messages that were sent since the last call. */
  addChanges(): void {
    const { cluster } = this;
    for (const server of cluster.up) {
      const state = stateOf(server.status);
      const timer =
        state.role === "leader" ? null : cluster.ticksUntilTimeout(server.id) / ELECTION_TIMEOUT_MAX_TICKS;
      this.addServer({ ...state, timer }, (index) => server.entryAt(index));
    }
    for (const { status, disk } of cluster.down) {
      const { hardState, base, lastIndex } = disk;
      const { currentTerm: term, votedFor } = hardState;
      const saved = { term, votedFor, baseIndex: base.index, lastIndex, durableIndex: lastIndex };
      this.addServer({ ...stateOf(status), ...saved, ...DOWN_STATE }, (index) =>
        defined(disk.entryAt(index), "a saved entry"),
      );
    }
    this.addCuts((from, to) => cluster.connects(from, to));
    for (const message of cluster.messages) this.ensureRecorded(message);
  }

  /** Returns the record of a message. A new message is recorded as sent now, to arrive after the usual latency. */
  ensureRecorded(message: Message): RecordedMessage {
    const known = this.#recorded.get(message);
    if (known !== undefined) return known;
    const { from, to, call, reply } = message;
    const { end, messages } = this.recording;
    const recorded = {
      from,
      to,
      topic: topicOf(call.request),
      kind: messageKindOf(reply ?? call.request),
      text: messageText(message),
      sentAt: end,
      endsAt: end + LATENCY_MS,
      isLost: false,
    };
    this.#recorded.set(message, recorded);
    messages.push(recorded);
    return recorded;
  }

  endMessage(message: Message, isLost: boolean): void {
    Object.assign(this.ensureRecorded(message), { endsAt: this.recording.end, isLost });
  }
}
