/**
 * If a directory is copied while its member runs, the copied state file may not match the other files. This module
 * searches the directory for file sets that can be recovered. A file set consists of a checkpoint, its segments and the
 * log after it.
 *
 * Every file set is a state that the member really had, because unrelated files do not fit together. A checkpoint has
 * only committed entries and identifies its segments by checksum, and each log file names the entry before it (Log
 * Matching, Raft §5.3). The caller decides whether a file set is recent enough.
 */
import { crc32 } from "node:zlib";
import { isCorruptionError } from "../../../base/errors.ts";
import { FIRST_CLUSTER_VERSION } from "../../kv/cluster-version.ts";
import type { SegmentInfo } from "../../kv/store/value-segment.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import { LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { isPossibleLogFileSize } from "../log/disk-log.ts";
import { readIntactPart, SECTOR_BYTES } from "../log/log-file.ts";
import { RECORD_TERMINATOR } from "../log/log-record.ts";
import { clusterUpgradeIndexesAfterAppend, extendClusterUpgradeIndexes } from "../raised-format.ts";
import { readRequiredFile } from "../recovery/log-recovery.ts";
import { latestConfiguration } from "../recovery/server-recovery.ts";
import {
  isLogFile,
  isSegmentFile,
  logFileName,
  snapshotIndexOf,
  snapshotNamesNewestFirst,
  segmentFileName,
} from "../server-files.ts";
import { readSnapshotFile } from "../snapshot/snapshot-file.ts";
import type { StateFileContent } from "../state-file.ts";
import type { SnapshotContent } from "../storage.ts";
import { firstRecordOf } from "../text-record.ts";

export interface RecoverableFileSet {
  /** The state file's content, changed to name the files of this set. */
  readonly stateFileContent: StateFileContent;
  readonly snapshot: SnapshotContent | null;
  /** The log entries after the checkpoint. */
  readonly entries: readonly Entry[];
  readonly lastPosition: LogPosition;
  readonly configuration: Configuration;
  /** Where the last entry ends in the last log file, in bytes. */
  readonly logEndOffset: number;
  /** Whether a partial record follows the last entry. */
  readonly hasTornWrite: boolean;
  /**
   * Whether the last log file was cut off: it ends inside a record, at a file size that normal writing cannot produce
   * (`isPossibleLogFileSize`).
   */
  readonly isLastLogFileTruncated: boolean;
  /**
   * Whether the last log file has entries after a run of NULs. That happens if the member appends while a copy tool
   * reads the file's padding.
   */
  readonly hasHoleInLog: boolean;
  /**
   * The lowest index after `lastPosition` that the log is known to have reached, or Infinity if there is none. The
   * evidence is the names of the log files and checkpoints in the directory.
   */
  readonly firstKnownMissingIndex: LogIndex;
}

interface FileSetSearchContext {
  readonly fs: FileSystem;
  readonly directory: string;
  readonly fileNames: readonly string[];
  readonly stateFileContent: StateFileContent;
  /** If true, a file set's log ends at the first damage. If false, a file set with a damaged log file is rejected. */
  readonly stopsAtDamage: boolean;
}

interface ConsecutiveLogFiles extends Pick<
  RecoverableFileSet,
  "entries" | "lastPosition" | "logEndOffset" | "hasTornWrite" | "isLastLogFileTruncated" | "hasHoleInLog"
> {
  readonly logFileNames: readonly string[];
}

/**
 * Yields a file set for each complete checkpoint: first the one that `state` names, then from newest to oldest. Throws
 * if a file is unreadable or belongs to another member.
 */
export async function* recoverableFileSets(
  fs: FileSystem,
  path: string,
  state: StateFileContent,
  { stopsAtDamage }: Pick<FileSetSearchContext, "stopsAtDamage"> = { stopsAtDamage: false },
): AsyncGenerator<RecoverableFileSet> {
  const names = (await fs.listDirectory(path)) ?? [];
  for (const name of new Set([state.snapshot, ...snapshotNamesNewestFirst(names), null])) {
    if (name !== null && !names.includes(name)) continue;
    const found = await readFileSetForCheckpoint(
      { fs, directory: path, fileNames: names, stateFileContent: state, stopsAtDamage },
      name,
    ).catch((error: unknown) => {
      if (isCorruptionError(error)) return null;
      throw error;
    });
    if (found !== null) yield found;
  }
}

/**
 * Resolves to the first recoverable file set that shows no sign of missing log entries, or to null. Rejects if a file
 * is unreadable or belongs to another member.
 */
export async function findCompleteFileSet(
  fs: FileSystem,
  path: string,
  state: StateFileContent,
): Promise<RecoverableFileSet | null> {
  for await (const found of recoverableFileSets(fs, path, state))
    if (!found.hasHoleInLog && found.firstKnownMissingIndex === Infinity) return found;
  return null;
}

async function readFileSetForCheckpoint(
  directory: FileSetSearchContext,
  name: string | null,
): Promise<RecoverableFileSet | null> {
  const { fs, directory: path, fileNames, stateFileContent } = directory;
  const { identity } = stateFileContent;
  const snapshot = name === null ? null : await readSnapshotFile(fs, `${path}/${name}`);
  if (snapshot !== null && snapshot.clusterId !== identity.clusterId) return null;
  const base = snapshot?.info.position ?? LOG_ORIGIN;
  const { logFileNames: log, entries, ...chain } = await readConsecutiveLogFilesAfter(directory, base);
  // Finding no log files can be normal, because a member deletes a log file that a checkpoint covers completely. But it
  // means that files are missing in two cases:
  // - The state file names this checkpoint, and lists a log file that starts at or before the checkpoint's index.
  // - The state file names a checkpoint, but this file set has none.
  const lacksLog = stateFileContent.log.some((each) => fileNumberOf(each) <= Math.max(1, base.index));
  if (log.length === 0 && (name === stateFileContent.snapshot ? lacksLog : name === null)) return null;
  const segments = snapshot?.segmentList
    ? await findSegmentNumbers(directory, snapshot.segmentList.segments)
    : undefined;
  if (segments === null) return null;
  const version = snapshot?.state.clusterInfo.version ?? identity.firstVersion ?? FIRST_CLUSTER_VERSION;
  const raisedAt = clusterUpgradeIndexesAfterAppend(
    extendClusterUpgradeIndexes(version, base.index),
    entries,
  );
  const forced = await findCheckpointOfForceNewCluster(directory, chain.lastPosition);
  const proven = fileNames.filter((each) => each !== forced).map(lastIndexImpliedByName);
  return {
    ...chain,
    snapshot,
    entries,
    stateFileContent: { ...stateFileContent, snapshot: name, log, segments, raisedAt },
    configuration: latestConfiguration({ identity, snapshot, log: { base, entries } }),
    firstKnownMissingIndex: Math.min(...proven.filter((index) => index > chain.lastPosition.index)),
  };
}

/**
 * An interrupted --force-new-cluster may leave a checkpoint of the new cluster at the index after `last`. Resolves to
 * that checkpoint's file name, or to null if there is none.
 */
async function findCheckpointOfForceNewCluster(
  { fs, directory, fileNames, stateFileContent }: FileSetSearchContext,
  last: LogPosition,
): Promise<string | null> {
  const name = fileNames.find((each) => snapshotIndexOf(each) === last.index + 1);
  if (name === undefined || name === stateFileContent.snapshot) return null;
  const { clusterId } = JSON.parse(firstRecordOf(await readRequiredFile(fs, `${directory}/${name}`)) ?? "{}");
  return clusterId === stateFileContent.identity.clusterId ? null : name;
}

/**
 * Returns the log index that the member must have reached to create the log file or checkpoint `name`. Returns 0 for
 * other files.
 */
function lastIndexImpliedByName(name: string): LogIndex {
  return isLogFile(name) ? fileNumberOf(name) - 1 : (snapshotIndexOf(name) ?? 0);
}

/**
 * Reads the log files that follow the entry `base` without a gap. Rejects if a record is damaged. A copy of a running
 * member's log may contain a half-written record, which does not count as damage.
 */
async function readConsecutiveLogFilesAfter(
  directory: FileSetSearchContext,
  base: LogPosition,
): Promise<ConsecutiveLogFiles> {
  const { fs, directory: path, fileNames, stateFileContent, stopsAtDamage } = directory;
  let chain: ConsecutiveLogFiles = {
    logFileNames: [],
    entries: [],
    lastPosition: base,
    logEndOffset: 0,
    hasTornWrite: false,
    isLastLogFileTruncated: false,
    hasHoleInLog: false,
  };
  let name = fileNames.findLast((each) => isLogFile(each) && lastIndexImpliedByName(each) <= base.index);
  while (name !== undefined && fileNames.includes(name) && !chain.logFileNames.includes(name)) {
    const bytes = await readRequiredFile(fs, `${path}/${name}`);
    // An empty log file is not damage: it was copied just after the member created it. The log ends here.
    if (bytes.length === 0 && lastIndexImpliedByName(name) === chain.lastPosition.index) break;
    let part: ReturnType<typeof readIntactPart>;
    try {
      part = readIntactPart(`${path}/${name}`, bytes, stateFileContent.identity);
    } catch (error) {
      if (stopsAtDamage && isCorruptionError(error))
        return { ...chain, logFileNames: [...chain.logFileNames, name] };
      throw error;
    }
    const { header, entries, entryOffsets, entriesEndOffset, damage, tornBytes } = part;
    if (damage !== null && !stopsAtDamage && !wasCopiedMidWrite(bytes, entriesEndOffset)) throw damage;
    const known = chain.lastPosition.index - lastIndexImpliedByName(name);
    const previousTerm = known === 0 ? header.previousTerm : entries[known - 1]?.term;
    if (header.firstIndex !== fileNumberOf(name) || previousTerm !== chain.lastPosition.term) break;
    const { index, term } = entries.at(-1) ?? chain.lastPosition;
    chain = {
      logFileNames: [...chain.logFileNames, name],
      entries: chain.entries.concat(entries.slice(known)),
      lastPosition: { index, term },
      logEndOffset: entriesEndOffset,
      hasTornWrite: (bytes[entriesEndOffset] ?? 0) !== 0,
      isLastLogFileTruncated:
        !bytes.includes(0, entriesEndOffset) &&
        !isPossibleLogFileSize(bytes.length, [...entryOffsets, entriesEndOffset]),
      hasHoleInLog: damage !== null,
    };
    if (tornBytes > 0) break;
    name = logFileName(index + 1);
  }
  return chain;
}

/**
 * Returns whether the record at `offset` was copied while the member was writing it. In the copy, the unwritten part of
 * the record consists of NULs. A lost disk block leaves NULs too, so the result is false if they start at a sector
 * boundary inside the record.
 */
function wasCopiedMidWrite(bytes: Buffer, offset: number): boolean {
  const nul = bytes.indexOf(0, offset);
  const end = bytes.indexOf(RECORD_TERMINATOR, offset);
  if (nul === -1 || (end !== -1 && end < nul)) return false;
  if (nul > offset && nul % SECTOR_BYTES === 0) return false;
  // A tool such as cp reads a whole sector at once. If the member had written only up to `nul` at that moment, the rest
  // of the sector must be NULs too.
  return bytes.subarray(nul, nul - (nul % SECTOR_BYTES) + SECTOR_BYTES).every((byte) => byte === 0);
}

/**
 * Finds the files of the `segments` that a checkpoint lists. Resolves to their file numbers, or to null if a segment is
 * missing. A segment is recognised by the checksum of its keys file alone, because that file contains the checksums of
 * the values.
 */
async function findSegmentNumbers(
  { fs, directory, fileNames, stateFileContent }: FileSetSearchContext,
  segments: readonly SegmentInfo[],
): Promise<readonly number[] | null> {
  const sizes = new Map<string, number>();
  for (const name of fileNames.filter(isSegmentFile)) {
    const file = await fs.openRead(`${directory}/${name}`);
    sizes.set(name, file?.size ?? -1);
    await file?.close();
  }
  const unused = new Set([...(stateFileContent.segments ?? []), ...sizes.keys().map(fileNumberOf)]);
  const find = async ({ keys, values }: SegmentInfo): Promise<number | null> => {
    const excessOf = (number: number): number =>
      (sizes.get(segmentFileName(number, "keys")) ?? -1) - keys.size;
    const candidates = [...unused]
      .filter((number) => excessOf(number) >= 0)
      .filter((number) => (sizes.get(segmentFileName(number, "values")) ?? -1) >= values.size)
      .toSorted((a, b) => excessOf(a) - excessOf(b));
    for (const number of candidates) {
      const bytes = await readRequiredFile(fs, `${directory}/${segmentFileName(number, "keys")}`);
      if (crc32(bytes.subarray(0, keys.size)) === keys.checksum) return number;
    }
    return null;
  };
  const numbers: number[] = [];
  for (const info of segments) {
    const number = await find(info);
    if (number === null) return null;
    unused.delete(number);
    numbers.push(number);
  }
  return numbers;
}

function fileNumberOf(name: string): number {
  return Number(name.replaceAll(/\D/g, ""));
}
