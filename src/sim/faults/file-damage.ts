/** Damages a server's files. The server must notice at its next start (rules P4, P7, P9), or while it runs (rules G6, G7). */
import { drainMicrotasks } from "bun:jsc";
import { basename, dirname } from "node:path";
import { requireDefined } from "../../base/assert.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import { votersOf, type Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { majority } from "../../engine/raft/quorum.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { decodeLogRecord, RECORD_TERMINATOR } from "../../engine/storage/log/log-record.ts";
import { SECTOR_BYTES, stripLogPadding } from "../../engine/storage/log/log-file.ts";
import { isLogFile, isSegmentFile, serverPaths } from "../../engine/storage/server-files.ts";
import { loadServerFiles } from "../../engine/storage/recovery/server-recovery.ts";
import { decodeStateFile, encodeStateFile } from "../../engine/storage/state-file.ts";
import { STATE_DIRECTORY, type SimDisk } from "../world/disk.ts";

const NEWLINE = 0x0a;

export interface DamageTarget {
  readonly disk: SimDisk;
  readonly serverId: MemberId;
  readonly random: Random;
}

/** Damages a server's files. Returns a description for the trace, or null if nothing was damaged. */
export type DamageInjector = (parts: DamageTarget) => string | null;

interface InjectedFileDamage {
  readonly description: string;
  readonly newContent: Uint8Array;
}

/** The probability that `flipBit` targets the end of the log. */
const CHANCE_TO_FLIP_BIT_AT_LOG_END = 0.2;

/** Flips one bit of one file. */
export const flipBit: DamageInjector = (parts) => {
  const { random } = parts;
  if (random.chance(CHANCE_TO_FLIP_BIT_AT_LOG_END)) return flipBitAtLogEnd(parts);
  const path = pickFile(parts, () => true);
  return changeFile(parts, path, (bytes) => {
    // Half of the flips hit a low bit of a digit, so that the file usually still parses and only a checksum shows the
    // damage.
    const digits = [...bytes.keys()].filter((at) => /[0-9]/.test(String.fromCharCode(bytes[at] ?? 0)));
    const [first, ...others] = random.chance(0.5) ? digits : [];
    return first === undefined
      ? withFlippedBit(bytes, random.int(0, bytes.length - 1), random.int(0, 7))
      : withFlippedBit(bytes, random.pick([first, ...others]), random.int(0, 2));
  });
};

/**
 * Flips a bit near the end of the log. Damage there is hard to tell from a torn write, because no later record shows
 * that the data was durable.
 */
export const flipBitAtLogEnd: DamageInjector = (parts) => {
  const { random } = parts;
  return changeFile(parts, lastLogFilePath(parts), (bytes) =>
    withFlippedBit(bytes, bytes.length - random.intSkewedToMin(1, bytes.length), random.int(0, 7)),
  );
};

/**
 * Truncates a random file other than the last log file. A server cannot always notice a truncation of the last log
 * file, because its end mark may lag after a power loss. That case is a separate fault, `loseLogTail`. If the state file
 * has not been synced, a power loss can make an earlier log file the last one, so that file is spared too.
 */
export const truncateFile: DamageInjector = (parts) => {
  const spared = new Set([lastLogFileName(parts), lastLogFileName(parts, parts.disk.filesAfterPowerLoss)]);
  return changeFile(
    parts,
    pickFile(parts, (name) => !spared.has(name)),
    (bytes) => {
      const { random } = parts;
      // Half of the cuts are at a line end, so that every remaining line is valid.
      const lineEnds = [...bytes.keys()].filter((at) => at > 0 && bytes[at - 1] === NEWLINE);
      const [first, ...others] = random.chance(0.5) ? lineEnds : [];
      const size = first === undefined ? random.int(0, bytes.length - 1) : random.pick([first, ...others]);
      return {
        description: `is truncated to ${size} of ${bytes.length} bytes`,
        newContent: bytes.slice(0, size),
      };
    },
  );
};

/**
 * Simulates lost writes at the end of the log. Either truncates the last log file, or zeroes it from a sector boundary
 * onwards.
 */
export const loseLogTail: DamageInjector = (parts) => {
  const { random } = parts;
  return changeFile(parts, lastLogFilePath(parts), (bytes) => {
    const size = random.pick([
      random.int(0, bytes.length - 1),
      bytes.length - random.intSkewedToMin(1, bytes.length),
    ]);
    const sectorStart = size - (size % SECTOR_BYTES);
    return random.chance(0.5)
      ? { description: `is cut off after ${size} of ${bytes.length} bytes`, newContent: bytes.slice(0, size) }
      : {
          description: `reads as NULs from byte ${sectorStart} on`,
          newContent: bytes.slice().fill(0, sectorStart),
        };
  });
};

/** Removes one file. */
export const loseFile: DamageInjector = (parts) =>
  removeFile(
    parts,
    pickFile(parts, () => true),
  );

/** The probability that segment damage deletes a file instead of flipping a bit. */
const SEGMENT_LOSS_CHANCE = 0.2;

/** Flips a bit in a file of a value segment, or removes the file. The server may be running. */
export const damageSegment: DamageInjector = (parts) => {
  const { disk, serverId, random } = parts;
  const [first, ...others] = segmentFilePaths(disk, serverId);
  if (first === undefined) return null;
  const path = random.pick([first, ...others]);
  if (random.chance(SEGMENT_LOSS_CHANCE)) return removeFile(parts, path);
  return changeFile(parts, path, (bytes) => {
    const at = random.int(0, bytes.length - 1);
    return {
      description: `has a flipped bit at byte ${at}`,
      newContent: bytes.with(at, (bytes[at] ?? 0) ^ 1),
    };
  });
};

/** Returns whether the server's files pass the checks that it runs at startup. */
export function areFilesValid(disk: SimDisk, id: MemberId): boolean {
  const files = serverPaths(STATE_DIRECTORY, id);
  return (
    runSynchronously(() => loadServerFiles(disk.faultFreeFileSystem, files, id).catch(() => null)) !== null
  );
}

export function segmentFilePaths(disk: SimDisk, id: MemberId): readonly string[] {
  const { directory } = serverPaths(STATE_DIRECTORY, id);
  const names = runSynchronously(() => disk.faultFreeFileSystem.listDirectory(directory)) ?? [];
  return names.filter(isSegmentFile).map((name) => `${directory}/${name}`);
}

/** Returns the size of the files of all value segments. */
export function totalValueFileBytes(disk: SimDisk, id: MemberId): number {
  const { faultFreeFileSystem } = disk;
  const opened = runSynchronously(() =>
    Promise.all(segmentFilePaths(disk, id).map((path) => faultFreeFileSystem.openRead(path))),
  );
  return opened.reduce((sum, file) => sum + (file?.size ?? 0), 0);
}

/** Reads a file at once and without faults. A missing file reads as empty. */
export function readFileOrEmpty({ faultFreeFileSystem }: SimDisk, path: string): Buffer {
  return Buffer.from(runSynchronously(() => faultFreeFileSystem.readFile(path)) ?? []);
}

/** Replaces the content of a file durably, at once and without faults. */
export function overwriteFile({ faultFreeFileSystem }: SimDisk, path: string, content: Uint8Array): void {
  runSynchronously(async () => {
    await faultFreeFileSystem.writeFile(path, content);
    await faultFreeFileSystem.syncFile(path);
  });
}

function removeFile(parts: DamageTarget, path: string | null): string | null {
  if (path === null) return null;
  const { faultFreeFileSystem } = parts.disk;
  runSynchronously(async () => {
    await faultFreeFileSystem.removeFile(path);
    await faultFreeFileSystem.syncDirectory(dirname(path));
  });
  return `loses ${path}`;
}

/**
 * Rolls the state file back, so that it no longer lists the last log file.
 *
 * The server must be able to detect the rollback. An unlisted log file is not proof, because an interrupted truncation
 * leaves one too, with entries of older terms. So this fault requires the file to end with an entry of the current
 * term.
 */
export const restoreOldStateFile: DamageInjector = (parts) => {
  const { disk, serverId } = parts;
  const files = serverPaths(STATE_DIRECTORY, serverId);
  const content = runSynchronously(() =>
    loadServerFiles(disk.faultFreeFileSystem, files, serverId).catch(() => null),
  );
  if (content === null || content.stateFileContent.log.length < 2) return null;
  const { stateFileContent, log } = content;
  const last = log.logFiles.at(-1);
  if (last?.terms.lastTerm !== stateFileContent.hardState.currentTerm || last.entryOffsets.length === 0)
    return null;
  return changeFile(parts, files.stateFile, () => {
    const changed = encodeStateFile({ ...stateFileContent, log: stateFileContent.log.slice(0, -1) });
    return { description: "is an older copy", newContent: changed };
  });
};

/** Replaces the disk by an empty one. */
export const loseDisk: DamageInjector = ({ disk }) => {
  disk.replaceWithEmpty();
  return "loses its disk";
};

/**
 * Returns the last log file that the state file names. Any later files are leftovers that recovery ignores. Returns
 * null if the state file is damaged, because the name may be wrong then.
 */
function lastLogFileName(
  { disk, serverId }: DamageTarget,
  fs: FileSystem = disk.faultFreeFileSystem,
): string | null {
  const state = runSynchronously(() => fs.readFile(`${STATE_DIRECTORY}/server_${serverId}.json`));
  try {
    return decodeStateFile("", Buffer.from(state ?? [])).log.at(-1) ?? null;
  } catch (error) {
    return nullIfRaftKvError(error);
  }
}

function lastLogFilePath(parts: DamageTarget): string | null {
  const segment = lastLogFileName(parts);
  return segment === null ? null : `${STATE_DIRECTORY}/server_${parts.serverId}/${segment}`;
}

/**
 * Picks a file to damage: the snapshot, a segment file, a log file or the state file. Returns null if there is none.
 *
 * Never picks a log file that is newer than those listed in the state file. After `restoreOldStateFile`, that log file
 * is the only evidence that the state file is outdated.
 */
function pickFile(parts: DamageTarget, isAllowed: (name: string) => boolean): string | null {
  const { disk, serverId, random } = parts;
  const last = lastLogFileName(parts) ?? "";
  const directory = `${STATE_DIRECTORY}/server_${serverId}`;
  const names = runSynchronously(() => disk.faultFreeFileSystem.listDirectory(directory)) ?? [];
  const allowed = names.filter(isAllowed);
  const snapshots = allowed.filter((name) => /^snapshot-[0-9-]+\.jsonl$/.test(name));
  const values = allowed.filter(isSegmentFile);
  const segments = allowed.filter((name) => name.startsWith("log-") && name <= last);
  const checkpoint = values.length > 0 && random.chance(0.5) ? values : snapshots;
  const [first, ...others] = checkpoint.length > 0 && random.chance(0.5) ? checkpoint : segments;
  if (first !== undefined && random.chance(0.6)) return `${directory}/${random.pick([first, ...others])}`;
  const hasState = runSynchronously(() => disk.faultFreeFileSystem.readFile(`${directory}.json`)) !== null;
  return hasState ? `${directory}.json` : null;
}

function changeFile(
  { disk }: DamageTarget,
  path: string | null,
  change: (bytes: Uint8Array) => InjectedFileDamage | null,
): string | null {
  const { faultFreeFileSystem } = disk;
  const whole = path === null ? null : runSynchronously(() => faultFreeFileSystem.readFile(path));
  if (path === null || whole === null) return null;
  // Leave out the padding of a log file. Damage there is harmless, so a server is not required to detect it.
  const bytes = isLogFile(basename(path)) ? stripLogPadding(whole) : whole;
  const result = bytes.length === 0 ? null : change(bytes);
  if (result === null) return null;
  const { description, newContent } = result;
  const isCut = newContent.length < bytes.length;
  const content = isCut ? newContent : Buffer.concat([newContent, whole.subarray(bytes.length)]);
  disk.withUnlimitedCapacity(() => overwriteFile(disk, path, content));
  return `${path} ${description}`;
}

/** Returns a copy with one bit flipped, or null if a server could not tell the result from a torn write. */
function withFlippedBit(bytes: Uint8Array, at: number, bit: number): InjectedFileDamage | null {
  const changed = bytes.slice();
  changed[at] = (bytes[at] ?? 0) ^ (1 << bit);
  if (wouldBitFlipLookLikeTornWrite(Buffer.from(bytes), at)) return null;
  return { description: `has a flipped bit at byte ${at}`, newContent: changed };
}

/**
 * Returns whether flipping a bit at offset `at` would make a log file's last record look like a torn write
 * (storage/log/log-file.ts). That takes two flips: one in the record's content, and one in its terminator. The server
 * would drop the record, and dropped records are tested separately, by `loseLogTail`.
 */
function wouldBitFlipLookLikeTornWrite(bytes: Buffer, at: number): boolean {
  const last = bytes.length - 1;
  const start = Math.max(bytes.lastIndexOf(RECORD_TERMINATOR, -2), bytes.indexOf(NEWLINE)) + 1;
  const hasContent = decodeLogRecord(bytes, start, last) !== null;
  return bytes[last] === RECORD_TERMINATOR
    ? at === last && !hasContent
    : at >= start - 1 && at < last && hasContent;
}

/**
 * Runs an asynchronous file operation to completion, and returns its result. The operation must wait only for
 * microtasks, so the simulated disk must have no latency.
 */
export function runSynchronously<T>(operation: () => Promise<T>): T {
  const results: { readonly value: T }[] = [];
  void operation().then((value) => results.push({ value }));
  drainMicrotasks();
  return requireDefined(results[0], "an operation on a disk without delays is done at once").value;
}

/**
 * The servers whose files were damaged or lost, and that have not caught up since. The simulator keeps a majority of
 * voters out of this set. Otherwise it could destroy every copy of a committed entry, and recovery would be impossible.
 */
export class DamagedServers {
  readonly #ids = new Set<MemberId>();

  add(id: MemberId): void {
    this.#ids.add(id);
  }

  has(id: MemberId): boolean {
    return this.#ids.has(id);
  }

  delete(id: MemberId): void {
    this.#ids.delete(id);
  }

  /** Returns whether a majority of the voters is undamaged. Server `next`, if given, is counted as damaged too. */
  hasIntactMajority(configuration: Configuration, next: MemberId | null = null): boolean {
    const voters = votersOf(configuration);
    const intact = voters.filter((voter) => voter !== next && !this.#ids.has(voter));
    return voters.length === 0 || intact.length >= majority(voters.length);
  }
}
