/**
 * What the playground shows: a cluster over time, as plain JSON. A live cluster, a scenario and a simulated run all
 * produce a recording, so one player can show each of them at any moment. Times are virtual milliseconds.
 */
import { binarySearchFirst } from "../../base/bisect.ts";
import type { LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import type { Role } from "../../engine/raft/role.ts";

export interface Recording {
  /** The normal playback speed, in virtual milliseconds per real second. It is slow enough to follow a message by eye. */
  readonly pace: number;
  start: number;
  end: number;
  /** The successive states of each server, indexed by server id. */
  readonly servers: Timestamped<RecordedServerState>[][];
  /** The set of cut network links over time. An element is added whenever the set changes. */
  readonly cuts: Timestamped<readonly RecordedLink[]>[];
  readonly entries: RecordedEntry[];
  messages: RecordedMessage[];
  readonly events: Timestamped<RecordedEvent>[];
  /** The times at which single-stepping pauses, in ascending order. */
  stops: number[];
}

/** A value with its virtual time in milliseconds. Lists of these are sorted by time. */
export interface Timestamped<T> {
  readonly at: number;
  readonly value: T;
}

export type RecordedLink = readonly [from: MemberId, to: MemberId];

export interface RecordedServerState {
  readonly id: MemberId;
  readonly role: Role["kind"] | "down";
  readonly term: Term;
  readonly votedFor: MemberId | null;
  readonly leaderId: MemberId | null;
  readonly voters: readonly MemberId[];
  /** The index of the last log entry that has been replaced by a snapshot. */
  readonly baseIndex: LogIndex;
  readonly lastIndex: LogIndex;
  readonly durableIndex: LogIndex;
  readonly commitIndex: LogIndex;
  /** The position of the server's last log entry in `Recording.entries`, or null. */
  readonly lastEntry: number | null;
  /** The time until the election timer fires, as a fraction of the maximum election timeout. Null for a leader, or if unknown. */
  readonly timer: number | null;
  /** What is unusual about the server, such as "disk full"; or null. */
  readonly remark: string | null;
}

/** A log entry in a recording. Entries link to their predecessors, so a server's whole log is identified by its last entry. */
export interface RecordedEntry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly text: string;
  /** The position of the preceding entry in `Recording.entries`, or null. */
  readonly previous: number | null;
}

export interface RecordedMessage {
  /** The sender's id, or -1 for a request that a scenario's script injects. */
  readonly from: MemberId;
  readonly to: MemberId;
  readonly topic: "vote" | "heartbeat" | "entries" | "other";
  readonly kind: "request" | "accepted" | "refused";
  readonly text: string;
  readonly sentAt: number;
  /** When the message arrives or is dropped. */
  endsAt: number;
  /** Whether the message is lost. It is then drawn travelling only halfway. */
  isLost: boolean;
}

export interface RecordedEvent {
  readonly text: string;
  /** Whether the event is so frequent that listing it would hide the others. */
  readonly isRoutine: boolean;
}

/** A recording of `raftkv simulate --seed N`. */
export interface SimulationRecording {
  readonly seed: number;
  /** The violation that ended the run, or null. */
  readonly violation: string | null;
  readonly recording: Recording;
}

/** Where `raftkv simulate --open` serves its SimulationRecording. */
export const RECORDING_URL_PATH = "/simulation.json";

/** The cluster at one time. */
export interface PlaybackFrame {
  readonly atMs: number;
  readonly servers: readonly RecordedServerState[];
  readonly cutLinks: readonly RecordedLink[];
  readonly messages: readonly RecordedMessage[];
}

export function frameAt({ servers, cuts, messages }: Recording, at: number): PlaybackFrame {
  return {
    atMs: at,
    servers: servers.flatMap((states) => states[countAtOrBefore(states, at) - 1]?.value ?? []),
    cutLinks: cuts[countAtOrBefore(cuts, at) - 1]?.value ?? [],
    messages: messages.filter(({ sentAt, endsAt }) => sentAt <= at && at < endsAt),
  };
}

/** Returns how many values have the time `at` or an earlier one. */
export function countAtOrBefore(list: readonly Timestamped<unknown>[], at: number): number {
  return binarySearchFirst(0, list.length, (i) => (list[i]?.at ?? Infinity) > at);
}

export function isLinkCut({ cutLinks }: PlaybackFrame, from: MemberId, to: MemberId): boolean {
  return cutLinks.some((link) => link[0] === from && link[1] === to);
}

/** Returns the leader with the highest term, or null. */
export function leaderInFrame({ servers }: PlaybackFrame): RecordedServerState | null {
  return servers.filter(({ role }) => role === "leader").toSorted((a, b) => b.term - a.term)[0] ?? null;
}

/** Returns the entries of a server's log from index `from` on. */
export function recordedLogEntries(
  { entries }: Recording,
  server: RecordedServerState,
  from = 1,
): readonly RecordedEntry[] {
  const log: RecordedEntry[] = [];
  let entry = entries[server.lastEntry ?? -1];
  while (entry !== undefined && entry.index >= from && entry.index > server.baseIndex) {
    log.push(entry);
    entry = entries[entry.previous ?? -1];
  }
  return log.toReversed();
}
