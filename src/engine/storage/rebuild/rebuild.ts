/**
 * Rebuilds the damaged files of a stopped member without losing a vote or an entry (rule P14). This is protocol-aware
 * recovery (Alagappan et al., FAST 2018). It needs the member's state file and its last log index, but no leader and no
 * majority:
 *
 *   1. Reconstruct the log, backwards from its end, from the log files of all members (log-fragment.ts).
 *   2. Find a snapshot, on any member, that covers all entries before the reconstructed log. A snapshot has only
 *      committed entries, so it is usable even if the log is shorter or conflicts with it. If all snapshots are
 *      damaged, repair one (snapshot-copy.ts).
 *   3. Write the snapshot's files that are missing or damaged here (segment-copy.ts), and the entries after the snapshot.
 *   4. Replace the state file. If the snapshot came from a peer, set the old files aside.
 *
 * The member then has every entry that it has acknowledged, and can vote at once. A crash before step 4 loses nothing:
 * whenever step 3 overwrites a file, the new file contains everything that the old one did.
 */
import { FIRST_CLUSTER_VERSION } from "../../kv/cluster-version.ts";
import { SEGMENT_PARTS, type SegmentInfo, type SegmentPart } from "../../kv/store/value-segment.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { HardState } from "../../raft/hard-state.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import { makeDirectoryDurably, replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { encodeLogFileHeader } from "../log/log-file.ts";
import { LogRecordEncoder } from "../log/log-record.ts";
import { clusterUpgradeIndexesAfterAppend, extendClusterUpgradeIndexes } from "../raised-format.ts";
import {
  isSegmentFile,
  logFileName,
  incomingSnapshotName,
  snapshotIndexOf,
  snapshotName,
  segmentFileName,
  type ServerPaths,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
} from "../server-files.ts";
import { loadSnapshot } from "../snapshot/snapshot-file.ts";
import { decodeStateFile, encodeStateFile, type StateFileContent } from "../state-file.ts";
import type { SnapshotContent } from "../storage.ts";
import { isMarkedDamaged } from "./damage.ts";
import {
  localFileChunkReader,
  readFileAsFarAsPossible,
  STATE_FILE_NAME_FOR_CHUNK_READER,
  type FileChunkReader,
} from "./file-source.ts";
import {
  haveDifferentHistories,
  reconstructLogSuffix,
  readFragment,
  withoutOverlapsOrConflicts,
  type SparseLog,
  type LogFragment,
  type LogSuffix,
} from "./log-fragment.ts";
import { lastIndexBeforeDamage, type RecoverableState } from "./recoverable-state.ts";
import { matchesSizeAndChecksum, findOrMergeIntactCopy } from "./segment-copy.ts";
import { snapshotRepairCandidates } from "./snapshot-copy.ts";
import { beginSetAside, setAside } from "./set-aside.ts";
import { unreferencedFiles } from "../recovery/left-overs.ts";
import { removeFile, renameOver } from "../fs/removal.ts";
import { CLEAN_STOP_FILE, COMMIT_HINT_FILE, readCommitHint } from "../log/commit-files.ts";
import { EndMark } from "../log/end-mark.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import type { ServerIdentity } from "../identity.ts";

/** A member whose files can supply data for the rebuild. Its state file, or the copy of its state file, must be readable. */
interface SourceMember {
  readonly readChunk: FileChunkReader;
  readonly stateFileContent: StateFileContent;
}

interface RebuildContext {
  readonly fs: FileSystem;
  readonly paths: ServerPaths;
  readonly localMember: SourceMember;
  /** The members whose files can be read, beginning with this one. */
  readonly sourceMembers: readonly SourceMember[];
  /** Whether the rebuild may keep a damaged local values file when no member has an intact copy. */
  readonly allowsDamagedValues: boolean;
}

/**
 * Rebuilds damaged files with data from `others`, and resolves to whether that succeeded. A failed attempt loses
 * nothing, and can be repeated later. The caller holds the member's lock. Rejects with RaftKvError "io" or "diskFull".
 */
export async function rebuildFiles(
  fs: FileSystem,
  files: ServerPaths,
  recoverable: RecoverableState,
  others: readonly FileChunkReader[],
): Promise<boolean> {
  const { stateFileContent, logFragments, snapshotPosition, syncedLogEnd } = recoverable;
  if (stateFileContent === null) return false;
  const own = { readChunk: localFileChunkReader(fs, files), stateFileContent };
  const found = await Promise.all(
    others.map((source) =>
      openSourceMember(source, STATE_FILE_NAME_FOR_CHUNK_READER, stateFileContent)
        .catch(() => openSourceMember(source, STATE_COPY_FILE, stateFileContent))
        .catch(nullIfRaftKvError),
    ),
  );
  const ownLog = withoutOverlapsOrConflicts(logFragments);
  const peers = await Promise.all(
    found
      .filter((member) => member !== null)
      .map(async (member) => ({ member, log: withoutOverlapsOrConflicts(await readLogFragments(member)) })),
  );
  // A mix of two histories would be a state that no member ever had, and no later comparison would show that.
  const related = peers.filter(({ log }) => !haveDifferentHistories(ownLog, log));
  const donors = [own, ...related.map(({ member }) => member)];
  const fragments = related.flatMap(({ log }) => log);
  const lastIndex = lastIndexBeforeDamage(recoverable);
  if (lastIndex === null) return false;
  const anchors = [
    ...positionAsSparseLog(snapshotPosition),
    ...positionAsSparseLog(syncedLogEnd?.coversAllAckedEntries === true ? syncedLogEnd : null),
  ];
  const suffix = reconstructLogSuffix(lastIndex, [...ownLog, ...anchors], fragments);
  // If the member stopped because of a damaged value, keeping that value would stop it again. In that case, first try
  // to rebuild with intact values only.
  const rebuild = {
    fs,
    paths: files,
    localMember: own,
    sourceMembers: donors,
    allowsDamagedValues: !isMarkedDamaged(fs, files),
  };
  for (const donor of donors)
    if (await rebuildFrom(rebuild, donor, await readSnapshotOfMember(donor), suffix)) return true;
  if (donors.length === 1) return false;
  const lenient = { ...rebuild, allowsDamagedValues: true };
  if (
    !rebuild.allowsDamagedValues &&
    (await rebuildFrom(lenient, own, await readSnapshotOfMember(own), suffix))
  )
    return true;
  return rebuildFromRepairedSnapshot(lenient, suffix);
}

/** Sets a member's files aside, and writes the empty state with which it rejoins its cluster. */
export async function resetFilesForRejoin(
  fs: FileSystem,
  files: ServerPaths,
  identity: ServerIdentity,
  hardState: HardState,
): Promise<void> {
  const raisedAt = extendClusterUpgradeIndexes(identity.firstVersion ?? FIRST_CLUSTER_VERSION, 0);
  const state = { identity, hardState, snapshot: null, log: [], raisedAt };
  await removeFile(fs, `${files.directory}/${EARLIER_INCARNATION_MARKER_FILE}`, "noData");
  await beginSetAside(fs, files, state);
  // Delete the copy of the old state file, so that it can never be taken for the newer of the two. Failed campaigns
  // before the rejoin may have given it a higher term than the new state file has.
  await removeFile(fs, `${files.directory}/${STATE_COPY_FILE}`, "noData");
  await fs.syncDirectory(files.directory);
  await replaceFile(fs, files.stateFile, encodeStateFile(state));
  await setAside(fs, files, await unreferencedFiles(fs, files, state));
  await removeCommitIndexFiles(fs, files);
  await (await EndMark.open(fs, files.directory, identity.clusterId, LOG_ORIGIN)).close();
}

/** These files describe the old log. If they are ahead of the new one, the next start would take that for a lost end. */
async function removeCommitIndexFiles(fs: FileSystem, { directory }: ServerPaths): Promise<void> {
  for (const name of [COMMIT_HINT_FILE, CLEAN_STOP_FILE])
    await removeFile(fs, `${directory}/${name}`, "noData");
  await fs.syncDirectory(directory);
}

async function openSourceMember(
  source: FileChunkReader,
  name: string,
  { identity }: StateFileContent,
): Promise<SourceMember | null> {
  const state = decodeStateFile(name, await readFileAsFarAsPossible(source, name));
  return state.identity.clusterId === identity.clusterId
    ? { readChunk: source, stateFileContent: state }
    : null;
}

/**
 * Reads each log file of a source member twice, and keeps the prefix on which both reads agree. Files are read in
 * chunks, and a running member may replace entries between two chunks. A single read could therefore mix old and new
 * entries.
 */
async function readLogFragments({
  readChunk,
  stateFileContent,
}: SourceMember): Promise<readonly LogFragment[]> {
  const fragments: LogFragment[] = [];
  for (const name of stateFileContent.log) {
    const first = await readFileAsFarAsPossible(readChunk, name);
    const second = await readFileAsFarAsPossible(readChunk, name, first.length);
    const end = first.equals(second) ? first.length : first.findIndex((byte, at) => byte !== second[at]);
    fragments.push(readFragment(name, first.subarray(0, end)));
  }
  return fragments;
}

/**
 * Returns a sparse log that has no entries, and knows only the term at `position.index`. This passes the position of a
 * snapshot or of the end mark to `reconstructLogSuffix`, which may not find that term in any log file.
 */
function positionAsSparseLog(position: LogPosition | null): readonly SparseLog[] {
  if (position === null) return [];
  const terms = new Map([[position.index, position.term]]);
  return [{ entries: new Map(), terms }];
}

function snapshotIndexOfMember({ stateFileContent }: SourceMember): LogIndex | null {
  return snapshotIndexOf(stateFileContent.snapshot ?? "");
}

async function readSnapshotOfMember({ readChunk, stateFileContent }: SourceMember): Promise<Buffer | null> {
  return stateFileContent.snapshot === null
    ? null
    : readFileAsFarAsPossible(readChunk, stateFileContent.snapshot);
}

/** Tries the rebuild with snapshots that are spliced together from damaged copies. */
async function rebuildFromRepairedSnapshot(rebuild: RebuildContext, suffix: LogSuffix): Promise<boolean> {
  for (const donor of rebuild.sourceMembers) {
    const bytes = await readSnapshotOfMember(donor);
    if (bytes === null || (await loadSnapshot("", asSingleChunk(bytes)).catch(nullIfRaftKvError)) !== null)
      continue;
    const alike = rebuild.sourceMembers.filter(
      (each) => each !== donor && snapshotIndexOfMember(each) === snapshotIndexOfMember(donor),
    );
    const copies = (await Promise.all(alike.map(readSnapshotOfMember))).filter((copy) => copy !== null);
    // Pass a clone of `donor`, so that `rebuildFrom` treats it as a peer even if it is `localMember`. For
    // `localMember`, it would assume that the snapshot and its segments are on this disk, but the repaired snapshot
    // exists only in memory.
    for (const mended of snapshotRepairCandidates(bytes, copies))
      if (await rebuildFrom(rebuild, { ...donor }, mended, suffix)) return true;
  }
  return false;
}

/**
 * Rebuilds the member's files from the snapshot in `bytes` and the log entries in `suffix`. `donor` is the member that
 * supplied the snapshot. Resolves to whether the rebuild was possible.
 */
async function rebuildFrom(
  rebuild: RebuildContext,
  donor: SourceMember,
  bytes: Buffer | null,
  suffix: LogSuffix,
): Promise<boolean> {
  const { fs, paths, localMember } = rebuild;
  const { identity } = localMember.stateFileContent;
  const content =
    bytes === null ? null : await loadSnapshot("", asSingleChunk(bytes)).catch(nullIfRaftKvError);
  if (bytes !== null && content?.clusterId !== identity.clusterId) return false;
  const position = content?.info.position ?? LOG_ORIGIN;
  const entries = entriesAfter(position, suffix);
  if (entries === null) return false;
  const segments = content?.segmentList ? await fetchNeededSegments(rebuild, donor, content) : undefined;
  if (segments === null) return false;
  let { snapshot } = localMember.stateFileContent;
  if (donor !== localMember) {
    snapshot = bytes === null ? null : snapshotName(position.index, snapshot);
    if (bytes !== null && snapshot !== null) await writeAtomically(rebuild, snapshot, bytes);
  }
  const log = await writeLog(rebuild, position, entries);
  const version = content?.state.clusterInfo.version ?? identity.firstVersion ?? FIRST_CLUSTER_VERSION;
  const raisedAt = clusterUpgradeIndexesAfterAppend(
    extendClusterUpgradeIndexes(version, position.index),
    entries,
  );
  // Adopt the term of the member that supplied the snapshot, if it is higher. The current term must not be below the
  // snapshot's term.
  const { currentTerm } = donor.stateFileContent.hardState;
  const kept = localMember.stateFileContent.hardState;
  const hardState = currentTerm > kept.currentTerm ? { ...kept, currentTerm, votedFor: null } : kept;
  const state = { identity, hardState, snapshot, log, raisedAt, segments };
  const end = entries.at(-1) ?? position;
  if (donor !== localMember) {
    await beginSetAside(fs, paths, state);
    // A donor that was rolled back lacks entries that this member knew to be committed. The set-aside hint records that.
    const hint = await readCommitHint(fs, paths.directory, identity.clusterId);
    if (hint !== null && isLessUpToDate(end, hint)) await removeCommitIndexFiles(fs, paths);
  }
  await replaceFile(fs, paths.stateFile, encodeStateFile(state));
  // Rewrite the end mark. It still names the old log's last entry, which is gone if that log conflicted with the
  // snapshot.
  await (await EndMark.open(fs, paths.directory, identity.clusterId, end)).close();
  return true;
}

/**
 * Returns the entries to keep after a snapshot at this position. Returns null if they cannot be shown to follow the
 * snapshot without a gap.
 */
function entriesAfter({ index, term }: LogPosition, suffix: LogSuffix): readonly Entry[] | null {
  const { baseIndex, baseTerm, entries } = suffix;
  if (index < baseIndex) return null;
  const later = entries.slice(index - baseIndex);
  if (later.length === 0 || index === 0 || later[0]?.term === term) return later;
  const ownTerm = index === baseIndex ? baseTerm : entries[index - baseIndex - 1]?.term;
  if (ownTerm === null) return null;
  return ownTerm === term ? later : [];
}

/**
 * Fetches the missing or damaged segment files of a checkpoint. Resolves to the local file number of every segment in
 * the checkpoint, fetched or not. Resolves to null if no member can supply one of the files.
 */
async function fetchNeededSegments(
  rebuild: RebuildContext,
  donor: SourceMember,
  { segmentList }: SnapshotContent,
): Promise<readonly number[] | null> {
  const { fs, paths, localMember } = rebuild;
  const names = (await fs.listDirectory(paths.directory)) ?? [];
  const present = names.filter(isSegmentFile).map((name) => Number(name.replaceAll(/\D/g, "")));
  const firstNew = Math.max(0, ...present, ...(localMember.stateFileContent.segments ?? [])) + 1;
  const numbers: number[] = [];
  let isComplete = false;
  try {
    for (const [at, info] of (segmentList?.segments ?? []).entries()) {
      const damaged: SegmentPart[] = [];
      for (const part of SEGMENT_PARTS)
        if (!matchesSizeAndChecksum(await readSegmentFile(localMember, at, info, part), info[part]))
          damaged.push(part);
      const staysInPlace = donor === localMember || damaged.length === 0;
      const number =
        (staysInPlace ? localMember.stateFileContent.segments?.[at] : undefined) ?? firstNew + at;
      numbers.push(number);
      // Sync the local files that are reused, because a peer's checkpoint may cover bytes that this member has never
      // synced.
      for (const part of number < firstNew ? SEGMENT_PARTS : [])
        if (!damaged.includes(part) && info[part].size > 0)
          await fs.syncFile(`${paths.directory}/${segmentFileName(number, part)}`);
      for (const part of number < firstNew ? damaged : SEGMENT_PARTS) {
        const readers = rebuild.sourceMembers.map((each) => () => readSegmentFile(each, at, info, part));
        const bytes = await findOrMergeIntactCopy(info[part], readers);
        // If no member has an intact copy of a values file, this member may keep its own damaged file, and repair the
        // values one by one after startup. A damaged file is never taken from a peer.
        if (bytes === null && donor === localMember && part === "values" && rebuild.allowsDamagedValues)
          continue;
        if (bytes === null) return null;
        await writeAtomically(rebuild, segmentFileName(number, part), bytes);
      }
    }
    isComplete = true;
    return numbers;
  } finally {
    for (const number of isComplete ? [] : numbers.filter((each) => each >= firstNew))
      for (const part of SEGMENT_PARTS)
        await removeFile(fs, `${paths.directory}/${segmentFileName(number, part)}`, "neverUsed");
  }
}

/**
 * Reads the keys or values file of the segment at index `at` in the donor's list. Segments are matched by index,
 * because members that have applied the same entries usually have the same segments in the same order.
 */
async function readSegmentFile(
  { readChunk, stateFileContent }: SourceMember,
  at: number,
  info: SegmentInfo,
  part: SegmentPart,
): Promise<Buffer> {
  const number = stateFileContent.segments?.[at];
  return number === undefined
    ? Buffer.alloc(0)
    : readFileAsFarAsPossible(readChunk, segmentFileName(number, part), info[part].size);
}

/** Writes the entries to a new log file. Resolves to the state file's `log` list: one name, or none if there are no entries. */
async function writeLog(
  rebuild: RebuildContext,
  { index, term }: LogPosition,
  entries: readonly Entry[],
): Promise<readonly string[]> {
  if (entries.length === 0) return [];
  const firstIndex: LogIndex = index + 1;
  const records = new LogRecordEncoder();
  // This file is synced as a whole before it is used, so it cannot contain a torn write. Set `wereEarlierRecordsSynced`
  // on every record. If recovery later finds a bad record followed by an intact one, it reports damage instead of
  // cutting the log off.
  for (const entry of entries) records.add({ entry, wereEarlierRecordsSynced: true });
  const header = encodeLogFileHeader(rebuild.localMember.stateFileContent.identity, firstIndex, term);
  await writeAtomically(rebuild, logFileName(firstIndex), Buffer.concat([header, records.bytes]));
  return [logFileName(firstIndex)];
}

/** Replaces a file atomically and durably, through a temporary name that is cleaned up at startup. */
async function writeAtomically(
  { fs, paths: { directory } }: RebuildContext,
  name: string,
  bytes: Buffer,
): Promise<void> {
  const temporary = `${directory}/${incomingSnapshotName(1)}`;
  await makeDirectoryDurably(fs, directory);
  await removeFile(fs, temporary, "noData");
  try {
    await fs.writeFile(temporary, bytes);
  } catch (error) {
    await removeFile(fs, temporary, "noData");
    throw error;
  }
  await fs.syncFile(temporary);
  await renameOver(fs, temporary, `${directory}/${name}`, "verifiedCopy");
  await fs.syncDirectory(directory);
}

async function* asSingleChunk(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  yield bytes;
}
