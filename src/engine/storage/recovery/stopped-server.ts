/**
 * Reads a stopped server's data, and treats its whole log as committed. The leader may have acknowledged any entry to a
 * client before this server learned of the commit, and there is no leader to ask.
 */
import { RaftKvError } from "../../../base/errors.ts";
import { AuthState } from "../../kv/auth/auth-state.ts";
import { initialClusterInfo } from "../../kv/cluster-info.ts";
import { programTooOldError } from "../../kv/cluster-version.ts";
import type { KvState } from "../../kv/state/kv-state.ts";
import { RETRY_WINDOW_CAPACITY_IN_WRITES } from "../../kv/log-rules.ts";
import { RetryWindow } from "../../kv/retries/retry-window.ts";
import { KvStateMachine } from "../../kv/state-machine.ts";
import { RevisionStore } from "../../kv/store/revision-store.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { Entry, MemberId } from "../../raft/entry.ts";
import type { HardState } from "../../raft/hard-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import { closeSegments } from "../snapshot/checkpoint-loading.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { loadFormat1Files } from "../legacy/format1-server.ts";
import { unusableFileError } from "../refusal.ts";
import { listServerIdsOnDisk, serverPaths, serverIdOfStateFile, type ServerPaths } from "../server-files.ts";
import { readSurvivingFiles } from "./surviving-files.ts";
import { applyOffline } from "./offline-replay.ts";
import { IntactValueFinder } from "../rebuild/spare-copies.ts";
import { hasDamagedStateFile } from "../rebuild/damage.ts";
import type { StateFileContent } from "../state-file.ts";
import type { SnapshotContent } from "../storage.ts";
import { loadLatestUsers } from "../users-file.ts";
import type { OpenSegment } from "../values/value-files.ts";
import type { LeftoverFiles } from "./left-overs.ts";
import type { ServerIdentity } from "../identity.ts";
import { type SurvivorRankCriteria, rankSurvivors } from "./survivor-ranking.ts";

export interface StoppedServerData {
  readonly paths: ServerPaths;
  /** Names the files that were read, which may differ from those in the state file. Null for format 1. */
  readonly stateFileContent: StateFileContent | null;
  readonly identity: ServerIdentity;
  readonly hardState: HardState;
  readonly snapshot: SnapshotContent | null;
  /** The checkpoint's open segments, which the caller must close. */
  readonly segments: readonly OpenSegment[];
  /** The log entries after the snapshot. */
  readonly entries: readonly Entry[];
  /** The end of the log. */
  readonly lastPosition: LogPosition;
  /** Describes the entries that the log has lost after `lastPosition`; null if it has lost none. */
  readonly lostLogTailMessage: string | null;
  /** Why recovery could not rely on the state file to find the snapshot and the log. Null if it could. */
  readonly stateFileDamage: string | null;
  readonly leftOvers: LeftoverFiles;
  /** Every membership in the server's files, latest first. */
  readonly configurationsNewestFirst: readonly Configuration[];
}

/**
 * Reads a stopped server's files in any supported format, without changing them. Rejects with RaftKvError if no
 * consistent set of files exists.
 */
export async function readStoppedServerFiles(
  fs: FileSystem,
  stateDir: string,
  id: MemberId,
  repairsValues: boolean = false,
): Promise<StoppedServerData> {
  const files = serverPaths(stateDir, id);
  const content =
    (await loadFormat1Files(fs, files, id)) ?? (await readSurvivingFiles(fs, files, repairsValues));
  const { stateFileContent, snapshot } = content;
  const base = snapshot?.info.position ?? LOG_ORIGIN;
  const [log, segments] = "log" in content ? [content.log.entries, content.segments] : [content.entries, []];
  const entries = log.filter(({ index }) => index > base.index);
  const { index, term } = entries.at(-1) ?? base;
  const configurations = [
    stateFileContent.identity.members,
    snapshot?.configuration ?? [],
    ...entries.flatMap(({ payload }) => (payload.kind === "configuration" ? [payload.configuration] : [])),
  ];
  return {
    paths: files,
    stateFileContent: "log" in content ? content.stateFileContent : null,
    identity: stateFileContent.identity,
    hardState: stateFileContent.hardState,
    snapshot,
    segments,
    entries,
    lastPosition: { index, term },
    leftOvers: "log" in content ? content.leftOvers : { names: [], areSafeToDelete: true },
    lostLogTailMessage: "log" in content ? (content.log.lostTail?.description ?? null) : null,
    stateFileDamage: "log" in content ? content.stateFileDamage : null,
    configurationsNewestFirst: configurations.filter(({ length }) => length > 0).toReversed(),
  };
}

/**
 * Returns the facts by which the best surviving member is chosen after a loss of quorum. `damagedValues` is only an
 * estimate here: it counts the damaged segments, not the values in them.
 */
export function criteriaForRankingSurvivor({
  lastPosition,
  segments,
  lostLogTailMessage,
  hardState,
}: StoppedServerData): SurvivorRankCriteria {
  const damagedValues = segments.filter(({ segment }) => segment.damage !== null).length;
  return {
    last: lastPosition,
    damagedValues,
    mayVote: lostLogTailMessage === null && hardState.abstainsUntil === null,
  };
}

export interface LogReplayResult {
  readonly state: KvState;
  /** One message for each transaction that was skipped because it needed a lost value. */
  readonly skippedTransactionWarnings: readonly string[];
}

/**
 * Applies all log entries to the snapshot's state, in place, and returns the result. `spill` is called whenever new
 * values are ready to be written, so that the caller can move them from memory to disk. Rejects with the errors of
 * `applyOffline`, or with RaftKvError if this program is too old for an entry.
 */
export async function applyWholeLog(
  fs: FileSystem,
  { paths, identity, snapshot, entries }: StoppedServerData,
  spill: (segments: SegmentSet) => Promise<void> = async () => {},
): Promise<LogReplayResult> {
  const machine = new KvStateMachine();
  machine.restore(snapshot?.state ?? emptyState(identity));
  const spillValues = async (): Promise<void> => {
    const { segments } = machine.storeBeingCopiedFromSource ?? machine.store;
    if (segments.hasPendingIo) await spill(segments);
  };
  const spares = new IntactValueFinder(fs, paths, false);
  const leftOut: string[] = [];
  for (const entry of entries) {
    const loss = await applyOffline(machine, entry, spares, spillValues);
    if (loss !== null) leftOut.push(loss);
    machine.addToLineage(entry);
    const unsupported = programTooOldError(machine.clusterInfo.version);
    if (unsupported !== null) throw unsupported;
    await spillValues();
  }
  // Users and roles are also saved in a separate file, which may be ahead of this server's log. Use that file's users
  // if it is intact and has a higher auth revision than the replayed log.
  const saved = await loadLatestUsers(fs, paths.stateDir, identity.clusterId).catch(() => machine.auth);
  const auth = saved.revision > machine.auth.revision ? saved : machine.auth;
  return { state: { ...machine.state, auth }, skippedTransactionWarnings: leftOut };
}

function emptyState({ firstVersion }: ServerIdentity): KvState {
  return {
    appliedIndex: 0,
    store: new RevisionStore(),
    retryWindow: new RetryWindow(RETRY_WINDOW_CAPACITY_IN_WRITES),
    auth: new AuthState(),
    clusterInfo: initialClusterInfo(firstVersion),
  };
}

/** Returns the servers that have a state file in the directory. */
export async function serversWithStateFile(fs: FileSystem, stateDir: string): Promise<readonly MemberId[]> {
  return ((await fs.listDirectory(stateDir)) ?? []).flatMap((name) => serverIdOfStateFile(name) ?? []);
}

export interface ChosenSurvivor {
  readonly id: MemberId;
  /** Why the files of other servers could not be used, one line for each. */
  readonly unreadableServerReasons: readonly string[];
}

/**
 * Finds the server in `stateDir` with the most up-to-date log (Raft §5.4.1). A server with damaged values is chosen
 * only as a last resort.
 *
 * Rejects with RaftKvError "failedPrecondition" if there is no server, or if the servers belong to different clusters.
 * Rejects with "corruption" if there are several servers and none is readable.
 */
export async function findBestSurvivor(
  fs: FileSystem,
  stateDir: string,
  acceptsDamagedValues: boolean = false,
): Promise<ChosenSurvivor> {
  const ids: MemberId[] = [];
  for (const id of await listServerIdsOnDisk(fs, stateDir)) {
    const files = serverPaths(stateDir, id);
    if (fs.exists(files.stateFile) || (await hasDamagedStateFile(fs, files))) ids.push(id);
  }
  if (ids[0] === undefined)
    throw unusableFileError(stateDir, "no server has its files here: there is no server_N.json");
  if (ids.length === 1) return { id: ids[0], unreadableServerReasons: [] };
  const found: (SurvivorRankCriteria & Pick<StoppedServerData, "identity">)[] = [];
  const unreadable: string[] = [];
  for (const id of ids) {
    try {
      const server = await readStoppedServerFiles(fs, stateDir, id, acceptsDamagedValues);
      await closeSegments(server.segments);
      found.push({ ...criteriaForRankingSurvivor(server), identity: server.identity });
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      unreadable.push(error.message);
    }
  }
  const former = new Set(found.flatMap(({ identity }) => identity.formerClusters ?? []));
  const [best, ...others] = rankSurvivors(found.filter(({ identity }) => !former.has(identity.clusterId)));
  if (best === undefined && !acceptsDamagedValues) return findBestSurvivor(fs, stateDir, true);
  if (best === undefined)
    throw new RaftKvError("corruption", `no server has intact files: ${unreadable.join(" ")}`);
  if (others.some(({ identity }) => identity.clusterId !== best.identity.clusterId)) {
    throw unusableFileError(
      stateDir,
      "its servers belong to different clusters: move the files of the other clusters away",
    );
  }
  return { id: best.identity.serverId, unreadableServerReasons: unreadable };
}
