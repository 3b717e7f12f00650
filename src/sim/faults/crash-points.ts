/**
 * Defines crash points: moments at which a crash is likely to expose a bug, but which random crashes seldom hit. Some
 * directly follow a Raft event that no other server knows of yet, such as a vote, an election win or a log truncation.
 * The others lie between two file operations of a disk write.
 */
import type { FileOperation } from "../world/memory-file-system.ts";

const RAFT_EVENTS_USED_AS_CRASH_POINTS = [
  "becameCandidate",
  "becameLeader",
  "truncated",
  "compacted",
  "installed",
] as const;
/** The operations on the log and the state file at which a server may crash. */
const LOG_AND_STATE_FILE_OPERATIONS = [
  "openAppend",
  "append.append",
  "append.truncate",
  "rename",
  "removeFile",
] as const;
const SNAPSHOT_FILE_OPERATIONS = ["append.append", "append.sync", "rename", "removeFile"] as const;
const SEGMENT_FILE_OPERATIONS = [
  "openAppend",
  "append.append",
  "append.sync",
  "openRead",
  "removeFile",
] as const;
const CRASHABLE_FILE_OPERATIONS: ReadonlySet<string> = new Set([
  ...LOG_AND_STATE_FILE_OPERATIONS,
  ...SNAPSHOT_FILE_OPERATIONS,
  ...SEGMENT_FILE_OPERATIONS,
]);

export type CrashPoint =
  | "voted"
  | (typeof RAFT_EVENTS_USED_AS_CRASH_POINTS)[number]
  | (typeof LOG_AND_STATE_FILE_OPERATIONS)[number]
  /** A file operation while the server takes a snapshot. */
  | `snapshot ${(typeof SNAPSHOT_FILE_OPERATIONS)[number]}`
  /** A file operation while the server writes, sends, receives or deletes a segment. */
  | `segment ${(typeof SEGMENT_FILE_OPERATIONS)[number]}`
  /** A file operation while the server receives a snapshot from the leader. */
  | `received ${(typeof SNAPSHOT_FILE_OPERATIONS)[number]}`;

export const CRASH_POINTS: readonly [CrashPoint, ...CrashPoint[]] = [
  "voted",
  ...RAFT_EVENTS_USED_AS_CRASH_POINTS,
  ...LOG_AND_STATE_FILE_OPERATIONS,
  ...SEGMENT_FILE_OPERATIONS.map((name): CrashPoint => `segment ${name}`),
  ...SNAPSHOT_FILE_OPERATIONS.flatMap((name): CrashPoint[] => [`snapshot ${name}`, `received ${name}`]),
];

/** Returns the crash point of a node's event, or null. */
export function crashPointOfEvent(kind: string): CrashPoint | null {
  return RAFT_EVENTS_USED_AS_CRASH_POINTS.find((name) => name === kind) ?? null;
}

/** Returns the crash point of an operation on a server's files, or null. */
export function crashPointOfOperation({
  name,
  path,
}: Pick<FileOperation, "name" | "path">): CrashPoint | null {
  if (!CRASHABLE_FILE_OPERATIONS.has(name)) return null;
  if (path.includes("/segment-")) {
    const step = SEGMENT_FILE_OPERATIONS.find((each) => each === name);
    return step === undefined ? null : `segment ${step}`;
  }
  if (!path.includes("/snapshot-"))
    return LOG_AND_STATE_FILE_OPERATIONS.find((step) => step === name) ?? null;
  const step = SNAPSHOT_FILE_OPERATIONS.find((each) => each === name);
  if (step === undefined) return null;
  return path.endsWith(".part") ? `received ${step}` : `snapshot ${step}`;
}
