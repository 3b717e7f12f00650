/**
 * The thresholds for disk space (I8, I9), as pure functions. The reserve is a file that holds the space which deleting and compacting need on
 * a full disk (storage/fs/reserve.ts). The room is the free space that is left for new data when the reserve is whole.
 */
const MIB = 1024 * 1024;

/** New data is written to the log and to a segment. */
export const COPIES = 2;
/** With less room, space is given back early. It is about what a member can write between two ordinary checkpoints. */
export const TIGHT_BYTES = 256 * MIB;
/** The reports of followers lag behind the log, so the writes in flight may take only this share of the room. */
export const IN_FLIGHT_SHARE = 1 / 4;
/** Followers need this much room to take over. So leadership does not circle among disks that are about equally full. */
export const SUCCESSOR_BYTES = 8 * MIB;
/** Programs often update a key before they delete it, as Kubernetes does. Updates up to this size may use the reserve. */
export const SMALL_UPDATE_BYTES = 64 * 1024;
/** So may new keys up to this size, so that a disk which is full for a moment stops little. */
export const SMALL_ADDITION_BYTES = 1024;
/** New keys leave this much of the reserve's part for small updates. */
export const UPDATES_ONLY = 3 / 4;
/** The history may always be this large, so that a disk which another program has filled does not end the watches. */
export const MIN_HISTORY_BYTES = 16 * MIB;
/** The share of the free space that the copy of a damaged file may take. */
export const DAMAGED_COPY_SHARE = 0.1;
/** With less free space, `raftkv check` warns. */
export const LOW_DISK_BYTES = 16 * MIB;

/** The part of the reserve for the log, the state file, and the ends of segments that are still in memory. */
const BASE_UNITS = 2;
const MAX_CLEANUP_BYTES = 256 * MIB;
/** Stays free beside the reserve, so that ordinary writes do not draw on it. */
const MARGIN_UNITS = 1;
/** With less room, the largest put does not fit. The shortage ends at a higher mark, so that it is logged once. */
const SHORT_UNITS = 3;
const AMPLE_UNITS = 5;

export interface DiskMeasurement {
  /** Infinity: the file system reports no size. */
  readonly freeBytes: number;
  /** The present size of the reserve. */
  readonly heldBytes: number;
  /** The unit of the reserve: 1 MiB on a real disk. */
  readonly unitBytes: number;
  readonly segmentBytes: number;
  readonly largestSegmentBytes: number;
  readonly liveKeyBytes: number;
  readonly checkpointBytes: number;
}

export interface DiskBudget {
  /** The size that the reserve should have, and how much of that fits now. */
  readonly reserveBytes: number;
  readonly fittingBytes: number;
  readonly availableBytes: number;
  /** What small updates may still take. */
  readonly updateBytes: number;
  readonly isShort: boolean;
}

/** Divides the disk space between the reserve and new data. */
export function diskBudget(disk: DiskMeasurement, wasShort: boolean): DiskBudget {
  const { freeBytes, heldBytes, unitBytes } = disk;
  // Deleting all keys writes a record for each. A collection copies two thirds of a segment, and needs a checkpoint beside the last.
  const bytes = disk.liveKeyBytes + (2 / 3) * disk.largestSegmentBytes + 2 * disk.checkpointBytes;
  const cleanupBytes = Math.min(MAX_CLEANUP_BYTES, unitBytes * (BASE_UNITS + Math.round(bytes / unitBytes)));
  const reserveBytes = cleanupBytes + updateShareOf(disk.segmentBytes, unitBytes);
  const marginBytes = MARGIN_UNITS * unitBytes;
  const availableBytes = Math.max(0, freeBytes + heldBytes - reserveBytes - marginBytes);
  return {
    reserveBytes,
    fittingBytes: Math.min(reserveBytes, heldBytes + Math.max(0, freeBytes - marginBytes)),
    availableBytes,
    updateBytes: Math.max(0, freeBytes + heldBytes - cleanupBytes),
    isShort: availableBytes < unitBytes * (wasShort ? AMPLE_UNITS : SHORT_UNITS),
  };
}

/** Returns the part of the reserve that small updates may use, for a store whose segments have this size. */
export function updateShareOf(segmentBytes: number, unitBytes: number = MIB): number {
  return unitBytes * Math.min(32, 1 + Math.floor(segmentBytes / (32 * unitBytes)));
}

/** Returns the size above which the log is dropped on a tight disk. */
export function tightLogBytes(availableBytes: number): number {
  return Math.max(MIB / 4, availableBytes / 2);
}

/** Returns the size of a log file on a small disk, and otherwise undefined. The log gives its space back in whole files. */
export function logFileBytes(diskBytes: number): number | undefined {
  return diskBytes > 0 && diskBytes < 1024 * MIB ? Math.ceil(diskBytes / 64) : undefined;
}

/** Returns the free space that a follower needs for a snapshot, with the log and the first checkpoint after it. */
export function bytesToInstall(snapshotBytes: number): number {
  return 1.1 * snapshotBytes + 4 * MIB;
}
