/**
 * Defines the thresholds for disk space, and the pure functions that apply them (rules I8, I9). The reserve is a file
 * that holds the space needed to delete and compact on a full disk (storage/fs/reserve.ts). Available space is what
 * remains for new data once the reserve has its full size.
 */
const MIB = 1024 * 1024;

/** New data takes twice its size on disk: once in the log, and once in a segment. */
export const WRITE_AMPLIFICATION = 2;
/**
 * When less disk space than this is available, obsolete files are deleted early. A member writes about this much
 * between two checkpoints.
 */
export const LOW_DISK_SPACE_THRESHOLD_BYTES = 256 * MIB;
/**
 * Writes in flight may use only this fraction of the available disk space, because the free space that followers report
 * does not include the latest entries.
 */
export const FREE_DISK_SHARE_FOR_WRITES_IN_FLIGHT = 1 / 4;
/**
 * A leader with a full disk transfers leadership only if followers have this much free space. Otherwise leadership
 * would keep moving between members whose disks are equally full.
 */
export const MIN_FREE_DISK_BYTES_ON_NEXT_LEADER = 8 * MIB;
/**
 * On a full disk, updates up to this size may use the emergency disk reserve. Programs such as Kubernetes update a key
 * before they delete it, so refusing the update would also block the deletion that frees space.
 */
export const MAX_BYTES_PER_UPDATE_ON_FULL_DISK = 64 * 1024;
/**
 * On a full disk, new keys up to this size may use the emergency disk reserve. Small writes therefore keep succeeding
 * if the disk is full only briefly.
 */
export const MAX_BYTES_PER_INSERT_ON_FULL_DISK = 1024;
/**
 * On a full disk, small writes get a budget from the emergency disk reserve. This fraction of the budget is only for
 * updates of existing keys, so that new keys cannot use up all of it.
 */
export const RESERVE_SHARE_FOR_EXISTING_KEYS = 3 / 4;
/** Low disk space never shrinks the history below this size, so that watches survive when another program fills the disk. */
export const HISTORY_BYTES_KEPT_ON_FULL_DISK = 16 * MIB;
/**
 * A member that repairs a file at startup saves a copy of the damaged version. The copy is cut off at this share of the
 * free space.
 */
export const FREE_DISK_SHARE_TO_COPY_DAMAGED_FILE = 0.1;
/** `raftkv check` warns when a member has less free disk space than this. */
export const LOW_DISK_WARNING_BYTES = 16 * MIB;

/**
 * The fixed part of the emergency disk reserve, in units of `reserveUnitBytes`. It covers the log, the state file, and segment
 * data that is still buffered in memory.
 */
const FIXED_RESERVE_UNITS = 2;
const MAX_BYTES_RESERVED_FOR_COMPACTION = 256 * MIB;
/** The disk space that is left free in addition to the emergency reserve, so that ordinary writes never need the reserve. */
const SAFETY_MARGIN_IN_RESERVE_UNITS = 1;
/**
 * The disk counts as nearly full when fewer than this many units (1 MiB each on a real disk) are available, because the
 * largest put then no longer fits. To avoid flapping, the state ends only at HIGH_WATERMARK_IN_RESERVE_UNITS.
 */
const LOW_WATERMARK_IN_RESERVE_UNITS = 3;
const HIGH_WATERMARK_IN_RESERVE_UNITS = 5;

export interface DiskMeasurement {
  /** The free disk space, or Infinity if the file system reports no size. */
  readonly freeBytes: number;
  /** The current size of the reserve file, which holds disk space for deleting and compacting on a full disk. */
  readonly bytesInReserveFile: number;
  /** The granularity in which the reserve file is sized: 1 MiB on a real disk. */
  readonly reserveUnitBytes: number;
  readonly totalSegmentBytes: number;
  readonly largestSegmentBytes: number;
  readonly liveKeyBytesWithoutValues: number;
  readonly checkpointBytes: number;
}

export interface DiskBudget {
  /** The target size of the reserve file, even if the disk has no room for all of it now. */
  readonly reserveBytes: number;
  readonly reserveBytesThatFitOnDisk: number;
  readonly availableBytes: number;
  /** The bytes of the emergency disk reserve that small writes may still use. */
  readonly bytesLeftForSmallWrites: number;
  readonly isNearlyFull: boolean;
}

/** Divides the disk space between the reserve and new data. */
export function diskBudget(disk: DiskMeasurement, wasShort: boolean): DiskBudget {
  const { freeBytes, bytesInReserveFile, reserveUnitBytes } = disk;
  // Deleting and compacting must write data before they free any space. They write a tombstone for each key, a copy of
  // the live records of the segment being garbage-collected (up to two thirds of it), and two checkpoints.
  const bytes =
    disk.liveKeyBytesWithoutValues + (2 / 3) * disk.largestSegmentBytes + 2 * disk.checkpointBytes;
  const cleanupBytes = Math.min(
    MAX_BYTES_RESERVED_FOR_COMPACTION,
    reserveUnitBytes * (FIXED_RESERVE_UNITS + Math.round(bytes / reserveUnitBytes)),
  );
  const reserveBytes = cleanupBytes + bytesReservedForSmallWrites(disk.totalSegmentBytes, reserveUnitBytes);
  const marginBytes = SAFETY_MARGIN_IN_RESERVE_UNITS * reserveUnitBytes;
  const availableBytes = Math.max(0, freeBytes + bytesInReserveFile - reserveBytes - marginBytes);
  return {
    reserveBytes,
    reserveBytesThatFitOnDisk: Math.min(
      reserveBytes,
      bytesInReserveFile + Math.max(0, freeBytes - marginBytes),
    ),
    availableBytes,
    bytesLeftForSmallWrites: Math.max(0, freeBytes + bytesInReserveFile - cleanupBytes),
    isNearlyFull:
      availableBytes <
      reserveUnitBytes * (wasShort ? HIGH_WATERMARK_IN_RESERVE_UNITS : LOW_WATERMARK_IN_RESERVE_UNITS),
  };
}

/**
 * Returns how much of the reserve is for the small writes that a full disk still admits (MAX_BYTES_PER_UPDATE_ON_FULL_DISK,
 * MAX_BYTES_PER_INSERT_ON_FULL_DISK). `segmentBytes` is the total size of all segments.
 */
export function bytesReservedForSmallWrites(segmentBytes: number, unitBytes: number = MIB): number {
  return unitBytes * Math.min(32, 1 + Math.floor(segmentBytes / (32 * unitBytes)));
}

/** Returns how large the Raft log may grow before it is compacted, when disk space is low. */
export function maxLogBytesOnLowDisk(availableBytes: number): number {
  return Math.max(MIB / 4, availableBytes / 2);
}

/**
 * Returns the size of one log file for a small disk, or undefined if the default size applies. A small disk needs
 * smaller files, because log space is freed only in whole files.
 */
export function bytesPerLogFileOnSmallDisk(diskBytes: number): number | undefined {
  return diskBytes > 0 && diskBytes < 1024 * MIB ? Math.ceil(diskBytes / 64) : undefined;
}

/**
 * Returns the free disk space that a follower needs to receive a snapshot. This includes a margin for the log entries
 * and the checkpoint that follow.
 */
export function diskBytesNeededForSnapshot(snapshotBytes: number): number {
  return 1.1 * snapshotBytes + 4 * MIB;
}
