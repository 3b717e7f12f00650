/**
 * The moments at which a crash is most likely to show a bug, and which random crashes seldom hit: a server has just
 * voted, become a candidate or leader, truncated its log or installed a snapshot, and no other server knows yet; or it is
 * between two steps of a write to its disk.
 */
import type { FileOperation } from "../world/memory-file-system.ts";

const EVENTS = ["becameCandidate", "becameLeader", "truncated", "compacted", "installed"] as const;
/** The operations on the log and the state file at which a server may crash. */
const FILE_STEPS = ["openAppend", "append.append", "append.truncate", "rename", "removeFile"] as const;
const SNAPSHOT_STEPS = ["append.append", "append.sync", "rename", "removeFile"] as const;
const SEGMENT_STEPS = ["openAppend", "append.append", "append.sync", "openRead", "removeFile"] as const;
const STEPS: ReadonlySet<string> = new Set([...FILE_STEPS, ...SNAPSHOT_STEPS, ...SEGMENT_STEPS]);

export type CrashPoint =
  | "voted"
  | (typeof EVENTS)[number]
  | (typeof FILE_STEPS)[number]
  /** A step of writing a snapshot of the server's own state. */
  | `snapshot ${(typeof SNAPSHOT_STEPS)[number]}`
  /** A step of writing, sending, receiving or deleting a value segment. */
  | `segment ${(typeof SEGMENT_STEPS)[number]}`
  /** A step of writing a snapshot that the leader sends. */
  | `received ${(typeof SNAPSHOT_STEPS)[number]}`;

export const CRASH_POINTS: readonly [CrashPoint, ...CrashPoint[]] = [
  "voted",
  ...EVENTS,
  ...FILE_STEPS,
  ...SEGMENT_STEPS.map((name): CrashPoint => `segment ${name}`),
  ...SNAPSHOT_STEPS.flatMap((name): CrashPoint[] => [`snapshot ${name}`, `received ${name}`]),
];

/** Returns the crash point of a node's event, or null. */
export function crashPointOfEvent(kind: string): CrashPoint | null {
  return EVENTS.find((name) => name === kind) ?? null;
}

/** Returns the crash point of an operation on a server's files, or null. */
export function crashPointOfOperation({
  name,
  path,
}: Pick<FileOperation, "name" | "path">): CrashPoint | null {
  if (!STEPS.has(name)) return null;
  if (path.includes("/segment-")) {
    const step = SEGMENT_STEPS.find((each) => each === name);
    return step === undefined ? null : `segment ${step}`;
  }
  if (!path.includes("/snapshot-")) return FILE_STEPS.find((step) => step === name) ?? null;
  const step = SNAPSHOT_STEPS.find((each) => each === name);
  if (step === undefined) return null;
  return path.endsWith(".part") ? `received ${step}` : `snapshot ${step}`;
}
