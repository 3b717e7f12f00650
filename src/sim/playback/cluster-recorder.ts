import { requireDefined } from "../../base/assert.ts";
import type { Message } from "../scenario/cluster.ts";
import { ELECTION_TIMEOUT_MAX_TICKS, type ScenarioCluster } from "../scenario/scenario-cluster.ts";
import { messageText } from "../scenario/scenario-text.ts";
import { commandText } from "../scenario/text-command.ts";
import {
  DOWN_SERVER_STATE,
  classifyMessageForPlayback,
  PlaybackRecorder,
  toRecordedState,
  messageCategory,
} from "./recorder.ts";
import type { RecordedMessage } from "./recording.ts";

/** How long a message travels, unless a scenario holds it back. */
export const MESSAGE_LATENCY_MS = 20;

/** Virtual milliseconds per second of playback, chosen so that a message takes half a second on screen. */
const VIRTUAL_MS_PER_REAL_SECOND = 2 * MESSAGE_LATENCY_MS;

/**
 * Records a cluster's states and messages for playback. Scripted scenarios and the playground's interactive cluster
 * both use it.
 */
export class ScenarioClusterRecorder extends PlaybackRecorder {
  protected readonly cluster: ScenarioCluster;
  readonly #recordedMessages = new WeakMap<Message, RecordedMessage>();

  constructor(cluster: ScenarioCluster) {
    super(VIRTUAL_MS_PER_REAL_SECOND, (payload) => commandText(payload) ?? "");
    this.cluster = cluster;
    this.recordStateChanges();
  }

  /** Records the current state of the servers and links. Also records the messages that were sent since the last call. */
  recordStateChanges(): void {
    const { cluster } = this;
    for (const server of cluster.runningServers) {
      const state = toRecordedState(server.status);
      const timer =
        state.role === "leader"
          ? null
          : cluster.ticksUntilElectionTimeout(server.id) / ELECTION_TIMEOUT_MAX_TICKS;
      this.recordServerState({ ...state, timer }, (index) => server.entryAt(index));
    }
    for (const { status, disk } of cluster.crashedServers) {
      const { hardState, positionBeforeFirstEntry, lastIndex } = disk;
      const { currentTerm: term, votedFor } = hardState;
      const saved = {
        term,
        votedFor,
        baseIndex: positionBeforeFirstEntry.index,
        lastIndex,
        durableIndex: lastIndex,
      };
      this.recordServerState({ ...toRecordedState(status), ...saved, ...DOWN_SERVER_STATE }, (index) =>
        requireDefined(disk.entryAt(index), "a saved entry"),
      );
    }
    this.recordCutLinks((from, to) => cluster.isLinkUp(from, to));
    for (const message of cluster.inFlightMessages) this.ensureRecorded(message);
  }

  /** Returns the record of a message. A new message is recorded as sent now, to arrive after the usual latency. */
  ensureRecorded(message: Message): RecordedMessage {
    const known = this.#recordedMessages.get(message);
    if (known !== undefined) return known;
    const { from, to, call, reply } = message;
    const { end, messages } = this.recording;
    const recorded = {
      from,
      to,
      topic: messageCategory(call.request),
      kind: classifyMessageForPlayback(reply ?? call.request),
      text: messageText(message),
      sentAt: end,
      endsAt: end + MESSAGE_LATENCY_MS,
      isLost: false,
    };
    this.#recordedMessages.set(message, recorded);
    messages.push(recorded);
    return recorded;
  }

  recordArrivalOrLoss(message: Message, isLost: boolean): void {
    Object.assign(this.ensureRecorded(message), { endsAt: this.recording.end, isLost });
  }
}
