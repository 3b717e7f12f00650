/** The names of a server's files. server-storage.ts describes their content. */
import type { LogIndex, MemberId } from "../raft/entry.ts";
import { temporaryPath } from "./fs/durable-files.ts";
import { isFormat1DataFile } from "./legacy/format1-names.ts";
import type { SegmentPart } from "../kv/store/value-segment.ts";
import type { FileSystem } from "./fs/file-system.ts";

/**
 * File formats are numbered separately from cluster versions: cluster version 1 uses format 4, version 2 uses format 5,
 * and so on (raised-format.ts). A server refuses files of a format that it does not know.
 */
export const CLUSTER_V1_FILE_FORMAT = 4;

/** The name prefix of a damaged file's copy: "damaged" if found at startup, "damaged-running" if found while running. */
export type DamagedCopyNamePrefix = "damaged" | "damaged-running";

export interface ServerPaths {
  readonly stateDir: string;
  readonly serverId: MemberId;
  /** The path of the state file. Its presence determines whether the server counts as created. */
  readonly stateFile: string;
  readonly temporaryStateFile: string;
  /** The directory with the log, snapshots, segments and lock. */
  readonly directory: string;
  readonly lockFile: string;
}

export function serverPaths(stateDir: string, serverId: MemberId): ServerPaths {
  const directory = `${stateDir}/server_${serverId}`;
  const stateFile = `${directory}.json`;
  return {
    stateDir,
    serverId,
    stateFile,
    temporaryStateFile: temporaryPath(stateFile),
    directory,
    lockFile: `${directory}/${LOCK_NAME}`,
  };
}

/** Returns the server whose state file has this name; null if it is not the name of a state file. */
export function serverIdOfStateFile(name: string): MemberId | null {
  const digits = STATE_FILE_PATTERN.exec(name)?.[1];
  return digits === undefined ? null : Number(digits);
}

/** Returns the name of the log file that begins with the entry `firstIndex`. Padded, so that `ls` lists them in order. */
export function logFileName(firstIndex: LogIndex): string {
  return `log-${String(firstIndex).padStart(16, "0")}.bin`;
}

/** Parses the first log index from a log file's name. */
export function firstIndexOfLogFile(name: string): LogIndex {
  return Number.parseInt(name.slice("log-".length), 10);
}

/**
 * Returns the file name for a snapshot at `index`. If the `previous` snapshot has the same index, a counter is added to
 * keep the name unique.
 */
export function snapshotName(index: LogIndex, previous: string | null = null): string {
  const [, previousIndex, repetition = "1"] = SNAPSHOT_FILE_PATTERN.exec(previous ?? "") ?? [];
  return `snapshot-${index}${Number(previousIndex) === index ? `-${Number(repetition) + 1}` : ""}.jsonl`;
}

/** Returns the index of a finished snapshot; null for any other name. */
export function snapshotIndexOf(name: string): LogIndex | null {
  const index = name.endsWith(".jsonl") ? SNAPSHOT_FILE_PATTERN.exec(name)?.[1] : undefined;
  return index === undefined ? null : Number(index);
}

/** Returns the names of the complete snapshots, the newest first. */
export function snapshotNamesNewestFirst(names: readonly string[]): readonly string[] {
  return names
    .filter((name) => snapshotIndexOf(name) !== null)
    .toSorted((a, b) => (snapshotIndexOf(b) ?? 0) - (snapshotIndexOf(a) ?? 0));
}

/** Returns the file name for a numbered copy of the damaged file `name` (rebuild/damaged-files.ts). */
export function damagedCopyName(number: number, name: string, series: DamagedCopyNamePrefix): string {
  return `${series}-${number}-${name}`;
}

/** Parses a name that `damagedCopyName` built for `series`, and returns its number. Returns null for any other name. */
export function damagedCopyNumber(name: string, series: DamagedCopyNamePrefix): number | null {
  const [, found, number] = DAMAGED_COPY_NAME_PATTERN.exec(name) ?? [];
  return found === series ? Number(number) : null;
}

/**
 * An empty marker file that a running member leaves when it finds damage. The next start then verifies all values, not
 * only the newest.
 */
export const DAMAGE_MARKER_FILE = "damage-found";

/**
 * An empty file that marks this directory as belonging to an earlier incarnation of the member. At its next start, the
 * member rejoins the cluster instead of using these files.
 */
export const EARLIER_INCARNATION_MARKER_FILE = "retired";

/**
 * An empty marker file, which records that another cluster lists a member at this member's address
 * (server/lifecycle/facts/callers.ts).
 */
export const ADDRESS_CONFLICT_MARKER_FILE = "claimed";

/** Marks a member that has started from a copy or a restore, and has not caught up since (copies/rewound-mark.ts). */
export const REWOUND_MARKER_FILE = "rewound";

/** The file that records how far the log was synced (log/end-mark.ts). */
export const END_MARK_FILE = "synced-end";

/** The unsynced copy of the state file (state-file.ts). */
export const STATE_COPY_FILE = "state-copy.json";

export function isDamageMarkerOrDamagedCopy(name: string): boolean {
  return name === DAMAGE_MARKER_FILE || DAMAGED_COPY_NAME_PATTERN.test(name);
}

/** Returns the name of the numbered directory for files that are set aside. */
export function nameOfSetAsideDirectory(number: number): string {
  return `set-aside-${number}`;
}

/** Returns the number of a set-aside directory; null for any other name. */
export function parseSetAsideNumber(name: string): number | null {
  const digits = /^set-aside-([1-9][0-9]{0,8})$/.exec(name)?.[1];
  return digits === undefined ? null : Number(digits);
}

export function segmentFileName(number: number, part: SegmentPart): string {
  return `segment-${String(number).padStart(8, "0")}.${part}`;
}

export function isSegmentFile(name: string): boolean {
  return SEGMENT_FILE_PATTERN.test(name);
}

/** Returns the temporary file name of a snapshot that the server is still writing. */
export function temporarySnapshotName(index: LogIndex): string {
  return temporaryPath(snapshotName(index));
}

/** Returns the temporary file name of a snapshot that is still being received from a leader. */
export function incomingSnapshotName(index: LogIndex): string {
  return `${snapshotName(index)}.part`;
}

/** The file with the last known addresses of the other members (server/peer-hint.ts). */
export const LAST_KNOWN_PEERS_FILE = "peer-hint";

/**
 * The files that record the member's past events and metrics (api/journal/record-file.ts). They contain no client data,
 * and are kept across a rejoin.
 */
export const EVENTS_FILE = "events.jsonl";
export const METRIC_SERIES_FILE = "series.jsonl";

export function isEventOrMetricsFile(name: string): boolean {
  return [EVENTS_FILE, METRIC_SERIES_FILE].some((each) => name === each || name === temporaryPath(each));
}

/**
 * Two marker files that keep a member from starting (recovery/corrupt-mark.ts). "corrupt" means that the member's data
 * differs from the majority's. "other-history" means that its files are intact, but its log has diverged.
 */
export const CORRUPT_MARKER_FILE = "corrupt";
export const DIVERGED_MARKER_FILE = "other-history";

/**
 * Returns whether `name` is a log, snapshot or segment file, even an unfinished one. CORRUPT_MARKER_FILE also counts,
 * so it is erased together with the data that it marks.
 */
export function isServerDataFile(name: string): boolean {
  return (
    isLogFile(name) ||
    isSegmentFile(name) ||
    SNAPSHOT_FILE_PATTERN.test(name) ||
    name === CORRUPT_MARKER_FILE ||
    isFormat1DataFile(name)
  );
}

export function isLogFile(name: string): boolean {
  return LOG_FILE_PATTERN.test(name);
}

const STATE_FILE_PATTERN = /^server_(0|[1-9][0-9]{0,8})\.json$/;
const DAMAGED_COPY_NAME_PATTERN = /^(damaged|damaged-running)-([0-9]+)-/;
export const LOCK_NAME = "lock";
const LOG_FILE_PATTERN = /^log-[0-9]{16}\.bin$/;
const SNAPSHOT_FILE_PATTERN = /^snapshot-([1-9][0-9]*)(?:-([0-9]+))?\.jsonl(?:\.tmp|\.part)?$/;
const SEGMENT_FILE_PATTERN = /^segment-[0-9]{8,}\.(?:keys|values)$/;

const SERVER_DIRECTORY_PATTERN = /^server_(0|[1-9][0-9]{0,8})$/;

/** Returns the ids of the servers that have a state file or a directory in `stateDir`, ascending. */
export async function listServerIdsOnDisk(fs: FileSystem, stateDir: string): Promise<readonly MemberId[]> {
  const ids = new Set<MemberId>();
  for (const name of (await fs.listDirectory(stateDir)) ?? []) {
    const id = serverIdOfStateFile(name) ?? SERVER_DIRECTORY_PATTERN.exec(name)?.[1];
    if (id !== undefined) ids.add(Number(id));
  }
  return [...ids].toSorted((left, right) => left - right);
}
