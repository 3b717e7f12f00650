import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import { findMemberById, votersOf } from "../../engine/raft/configuration.ts";
import type { Entry, LogIndex, Payload, MemberId } from "../../engine/raft/entry.ts";
import type { Reply, Request } from "../../engine/raft/message.ts";
import type { RaftStatus } from "../../engine/raft/status.ts";
import { configurationText } from "../scenario/scenario-text.ts";
import {
  countAtOrBefore,
  type RecordedLink,
  type RecordedMessage,
  type Recording,
  type RecordedServerState,
  type Timestamped,
} from "./recording.ts";

type ServerStateWithoutLog = Omit<RecordedServerState, "lastEntry">;
type CommandFormatter = (payload: Payload & { readonly kind: "command" }) => string;

/**
 * Builds a `Recording`. Each addition is timestamped with `recording.end`. Server and link states are added only when
 * they change.
 */
export class PlaybackRecorder {
  readonly recording: Recording;
  readonly #formatCommand: CommandFormatter;

  constructor(pace: number, commandText: CommandFormatter) {
    this.recording = {
      pace,
      start: 0,
      end: 0,
      servers: [],
      cuts: [],
      entries: [],
      messages: [],
      events: [],
      stops: [],
    };
    this.#formatCommand = commandText;
  }

  recordServerState(state: ServerStateWithoutLog, entryAt: (index: LogIndex) => Entry): void {
    this.#recordState({ ...state, lastEntry: this.#recordNewLogEntries(state, entryAt) });
  }

  /** Records that a server is down. The playback keeps showing the server's last recorded log. */
  recordServerDown(id: MemberId): void {
    const last = this.lastState(id);
    if (last !== null) this.#recordState({ ...last, ...DOWN_SERVER_STATE });
  }

  lastState(id: MemberId): RecordedServerState | null {
    return this.recording.servers[id]?.at(-1)?.value ?? null;
  }

  recordCutLinks(connects: (from: MemberId, to: MemberId) => boolean): void {
    const { servers, cuts } = this.recording;
    const links: RecordedLink[] = [];
    for (const from of servers.keys()) {
      for (const to of servers.keys()) if (from !== to && !connects(from, to)) links.push([from, to]);
    }
    this.#appendIfChanged(cuts, links);
  }

  recordEvent(text: string, isRoutine = false): void {
    this.recording.events.push({ at: this.recording.end, value: { text, isRoutine } });
    this.addPausePoint();
  }

  addPausePoint(): void {
    const { stops, end } = this.recording;
    if (stops.at(-1) !== end) stops.push(end);
  }

  /** Trims the recording so that it begins at `start`. Keeps the earlier records that are needed to show the state at `start`. */
  discardBefore(start: number): void {
    const { recording } = this;
    recording.start = start;
    for (const list of [...recording.servers, recording.cuts, recording.events]) {
      list.splice(0, countAtOrBefore(list, start) - 1);
    }
    recording.messages = recording.messages.filter(({ endsAt }) => endsAt > start);
    recording.stops = recording.stops.filter((at) => at > start);
  }

  #recordState(state: RecordedServerState): void {
    const { servers } = this.recording;
    while (servers.length <= state.id) servers.push([]);
    this.#appendIfChanged(servers[state.id] ?? [], state);
  }

  #appendIfChanged<T>(list: Timestamped<T>[], value: T): void {
    if (JSON.stringify(list.at(-1)?.value) !== JSON.stringify(value))
      list.push({ at: this.recording.end, value });
  }

  /**
   * Records the log entries that are new since the server's last recorded state. Returns an index into
   * `recording.entries`, which points to the last entry of the server's log.
   */
  #recordNewLogEntries(
    { id, baseIndex, lastIndex }: ServerStateWithoutLog,
    entryAt: (index: LogIndex) => Entry,
  ): number | null {
    const { entries } = this.recording;
    const before = this.lastState(id);
    // Reuse the recorded entries, unless the log now begins at an earlier index, as it can after a restart.
    let last = before !== null && before.baseIndex <= baseIndex ? before.lastEntry : null;
    let kept = entries[last ?? -1];
    // Walk back to the last recorded entry whose index and term match the server's log. All earlier entries then match
    // too (Raft §5.3).
    while (kept !== undefined && kept.index > baseIndex) {
      if (kept.index <= lastIndex && entryAt(kept.index).term === kept.term) break;
      last = kept.previous;
      kept = entries[last ?? -1];
    }
    for (let index = Math.max(baseIndex, kept?.index ?? 0) + 1; index <= lastIndex; index += 1) {
      const { term, payload } = entryAt(index);
      last = entries.push({ index, term, text: this.#payloadText(payload), previous: last }) - 1;
    }
    return last;
  }

  #payloadText(payload: Payload): string {
    if (payload.kind === "command") return this.#formatCommand(payload);
    return payload.kind === "noop" ? "no-op" : configurationText(payload.configuration);
  }
}

/** The volatile part of a server's state, as it is shown while the server is down. */
export const DOWN_SERVER_STATE = {
  role: "down",
  leaderId: null,
  commitIndex: 0,
  timer: null,
  remark: null,
} as const;

export function toRecordedState(status: RaftStatus): ServerStateWithoutLog {
  const { id, role, votedFor, leaderId, durableIndex, commitIndex } = status;
  return {
    id,
    role,
    term: status.currentTerm,
    votedFor,
    leaderId,
    voters: votersOf(status.configuration),
    baseIndex: status.firstLogIndex - 1,
    lastIndex: status.lastLogIndex,
    durableIndex,
    commitIndex,
    timer: null,
    remark: remarkForServerStatus(status),
  };
}

function remarkForServerStatus({
  id,
  diskFull,
  abstains,
  configuration,
  leaderTransferTarget,
}: RaftStatus): string | null {
  const member = findMemberById(configuration, id);
  if (diskFull) return "disk full";
  if (member === null) return "not a member";
  if (!member.voter) return "non-voter";
  if (abstains) return "abstains";
  return leaderTransferTarget === null ? null : `transfers to S${leaderTransferTarget}`;
}

type AnyMessage = Request | Reply | PeerRequest | PeerReply;

export function messageCategory(message: AnyMessage): RecordedMessage["topic"] {
  if (message.kind === "requestVote" || message.kind === "requestVoteReply") return "vote";
  if (message.kind === "appendEntries") return message.entries.length === 0 ? "heartbeat" : "entries";
  // Show every AppendEntries reply as a heartbeat, because a reply does not tell whether its request had entries.
  return message.kind === "appendEntriesReply" ? "heartbeat" : "other";
}

export function classifyMessageForPlayback(message: AnyMessage): RecordedMessage["kind"] {
  if ("voteGranted" in message) return message.voteGranted ? "accepted" : "refused";
  if ("success" in message) return message.success ? "accepted" : "refused";
  return message.kind.endsWith("Reply") ? "accepted" : "request";
}
