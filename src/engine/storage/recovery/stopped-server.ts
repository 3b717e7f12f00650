/**
 * Reads what a stopped server has when its cluster can no longer tell which entries are committed. Its whole log counts then: a
 * follower learns of a commit only after the client has, so any entry may have been acknowledged.
 */
import { expectedError, nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import { AuthState } from "../../kv/auth/auth-state.ts";
import { ClusterInfo } from "../../kv/cluster-info.ts";
import { tooOld } from "../../kv/cluster-version.ts";
import type { KvState } from "../../kv/state/kv-state.ts";
import { RETRY_WINDOW_CAPACITY } from "../../kv/log-rules.ts";
import { RetryWindow } from "../../kv/retries/retry-window.ts";
import { KvStateMachine } from "../../kv/state-machine.ts";
import { RevisionStore } from "../../kv/store/revision-store.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { Entry, MemberId } from "../../raft/entry.ts";
import type { HardState } from "../../raft/hard-state.ts";
import { ORIGIN, type SnapshotPosition } from "../../raft/snapshot-position.ts";
import { closeSegments, loadCheckpoint } from "../snapshot/checkpoint-loading.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readFormat1Server } from "../legacy/format1-server.ts";
import { unusable, withoutAdvice } from "../refusal.ts";
import {
  listServers,
  serverFiles,
  snapshotIndexOf,
  STATE_COPY,
  stateFileServer,
  type ServerFiles,
} from "../server-files.ts";
import { readWithoutSegments, VERIFIED_BYTES, withSegments, type ServerContent } from "./server-recovery.ts";
import { applyAlone } from "./lone-replay.ts";
import { SpareCopies } from "../rebuild/spare-copies.ts";
import { hasDamagedState } from "../rebuild/damage.ts";
import type { SnapshotContent } from "../storage.ts";
import { latestUsers } from "../users-file.ts";
import type { OpenSegment } from "../values/value-files.ts";
import { unnamedFiles, type LeftOvers } from "./left-overs.ts";
import type { Identity } from "../identity.ts";
import { assembleCopy, findCopy } from "../copies/copied-files.ts";

export interface StoppedServer {
  readonly files: ServerFiles;
  readonly identity: Identity;
  readonly hardState: HardState;
  readonly snapshot: SnapshotContent | null;
  /** Open: the caller must close them. */
  readonly segments: readonly OpenSegment[];
  /** Those after the snapshot. */
  readonly entries: readonly Entry[];
  /** The end of the log. */
  readonly last: SnapshotPosition;
  /** Describes the entries that the log has lost after `last`; null if it has lost none. */
  readonly lostEnd: string | null;
  /** What is wrong with the state file, whose copy has named the files instead; null if it is intact. */
  readonly stateDamage: string | null;
  readonly leftOvers: LeftOvers;
  /** All that the server knows, the latest first. */
  readonly configurations: readonly Configuration[];
}

/** Reads files of any format, and changes nothing. Rejects as readServer, except for a lost end of the log and a damaged state file. */
export async function readStoppedServer(
  fs: FileSystem,
  stateDir: string,
  id: MemberId,
  repairsValues: boolean = false,
): Promise<StoppedServer> {
  const files = serverFiles(stateDir, id);
  const content = (await readFormat1Server(fs, files, id)) ?? (await readContent(fs, files, repairsValues));
  const { state, snapshot } = content;
  const base = snapshot?.info.position ?? ORIGIN;
  const [log, segments] = "log" in content ? [content.log.entries, content.segments] : [content.entries, []];
  const entries = log.filter(({ index }) => index > base.index);
  const { index, term } = entries.at(-1) ?? base;
  const configurations = [
    state.identity.members,
    snapshot?.configuration ?? [],
    ...entries.flatMap(({ payload }) => (payload.kind === "configuration" ? [payload.configuration] : [])),
  ];
  return {
    files,
    identity: state.identity,
    hardState: state.hardState,
    snapshot,
    segments,
    entries,
    last: { index, term },
    leftOvers: "log" in content ? content.leftOvers : { names: [], areCovered: true },
    lostEnd: "log" in content ? (content.log.lostEnd?.what ?? null) : null,
    stateDamage: "log" in content ? content.stateDamage : null,
    configurations: configurations.filter(({ length }) => length > 0).toReversed(),
  };
}

interface Content extends Omit<ServerContent, "log" | "repairs">, Pick<StoppedServer, "stateDamage"> {
  readonly log: Pick<ServerContent["log"], "entries" | "last" | "lostEnd">;
}

/** Resolves to null unless the files are a copy of a running member (P20). */
async function readCopy(fs: FileSystem, files: ServerFiles, repairsValues: boolean): Promise<Content | null> {
  const copy = await findCopy(fs, files);
  const assembly = copy && (await assembleCopy(fs, files, copy));
  if (assembly === null) return null;
  const { state, snapshot, entries, last } = assembly;
  const names = await unnamedFiles(fs, files, state);
  const currentTerm = Math.max(state.hardState.currentTerm, last.term);
  return {
    state: { ...state, hardState: { ...state.hardState, currentTerm } },
    snapshot,
    segments:
      snapshot === null
        ? []
        : await loadCheckpoint(
            fs,
            files.directory,
            snapshot,
            state.segments ?? [],
            VERIFIED_BYTES,
            repairsValues,
            true,
          ),
    log: { entries, last, lostEnd: null },
    leftOvers: { names, areCovered: names.length === 0 },
    stateDamage: null,
  };
}

/**
 * Uses the copy of the state file if only that fits the other files. The copy may lack a vote, but neither a new cluster nor a backup
 * needs one. It is never written back, so the server cannot vote with it in its old cluster.
 */
async function readContent(fs: FileSystem, files: ServerFiles, repairsValues: boolean): Promise<Content> {
  const read = async (stateFile: string): Promise<ServerContent> =>
    withSegments(fs, files, await readWithoutSegments(fs, { ...files, stateFile }), undefined, repairsValues);
  const found = await read(files.stateFile).catch(expectedError);
  if (!(found instanceof RaftKvError)) return { ...found, stateDamage: null };
  if (found.code !== "corruption" && fs.exists(files.stateFile)) throw found;
  const assembled = await readCopy(fs, files, repairsValues);
  if (assembled !== null) return assembled;
  const copied = await read(`${files.directory}/${STATE_COPY}`).catch(nullIfExpected);
  if (copied === null) throw found;
  // An outdated copy names files that are gone, which looks like a lost end. An interrupted force leaves a checkpoint at the next index.
  if (copied.leftOvers.names.some((name) => (snapshotIndexOf(name) ?? 0) > copied.log.last.index + 1)) {
    await closeSegments(copied.segments);
    throw found;
  }
  const leftOvers = { ...copied.leftOvers, areCovered: copied.leftOvers.names.length === 0 };
  return { ...copied, leftOvers, stateDamage: withoutAdvice(found.message) };
}

export interface AppliedLog {
  readonly state: KvState;
  /** See `applyAlone`. */
  readonly leftOut: readonly string[];
}

/**
 * Returns the state after the last entry. It takes over the state of the snapshot. `spill` may move new values to the disk. Rejects
 * as `applyAlone`, and with RaftKvError if this program is too old for an entry.
 */
export async function applyWholeLog(
  fs: FileSystem,
  { files, identity, snapshot, entries }: StoppedServer,
  spill: (segments: SegmentSet) => Promise<void> = async () => {},
): Promise<AppliedLog> {
  const state = snapshot?.state ?? emptyState(identity);
  const machine = new KvStateMachine();
  machine.restore(state);
  const spares = new SpareCopies(fs, files, false);
  const leftOut: string[] = [];
  for (const entry of entries) {
    const loss = await applyAlone(machine, entry, spares);
    if (loss !== null) leftOut.push(loss);
    machine.record(entry);
    const unsupported = tooOld(machine.clusterInfo.version);
    if (unsupported !== null) throw unsupported;
    if (state.store.segments.needsStorage) await spill(state.store.segments);
  }
  // A server may apply and save a change of the users before its own log has it. A damaged file only repeats the log.
  const saved = await latestUsers(fs, files.stateDir, identity.clusterId).catch(() => machine.auth);
  const auth = saved.revision > machine.auth.revision ? saved : machine.auth;
  const applied: KvState = {
    ...state,
    appliedIndex: machine.appliedIndex,
    auth,
    clusterInfo: machine.clusterInfo,
    lineage: machine.lineage,
  };
  return { state: applied, leftOut };
}

function emptyState({ firstVersion }: Identity): KvState {
  return {
    appliedIndex: 0,
    store: new RevisionStore(),
    retries: new RetryWindow(RETRY_WINDOW_CAPACITY),
    auth: new AuthState(),
    clusterInfo: new ClusterInfo(new Map(), [], firstVersion),
  };
}

/** Returns the servers that have a state file in the directory. */
export async function serversIn(fs: FileSystem, stateDir: string): Promise<readonly MemberId[]> {
  return ((await fs.listDirectory(stateDir)) ?? []).flatMap((name) => stateFileServer(name) ?? []);
}

export interface Survivor {
  readonly id: MemberId;
  /** Why the files of other servers could not be used, one line for each. */
  readonly unreadable: readonly string[];
}

/**
 * Finds the server of a directory whose log is the most complete (Raft §5.4.1). Rejects with RaftKvError "failedPrecondition" if there
 * is none or they belong to different clusters, and "corruption" if all of several are damaged. A server with damaged values is
 * the last choice.
 */
export async function findSurvivor(
  fs: FileSystem,
  stateDir: string,
  acceptsDamagedValues: boolean = false,
): Promise<Survivor> {
  const ids: MemberId[] = [];
  for (const id of await listServers(fs, stateDir)) {
    const files = serverFiles(stateDir, id);
    if (fs.exists(files.stateFile) || (await hasDamagedState(fs, files))) ids.push(id);
  }
  if (ids[0] === undefined)
    throw unusable(stateDir, "no server has its files here: there is no server_N.json");
  if (ids.length === 1) return { id: ids[0], unreadable: [] };
  const found: Pick<StoppedServer, "identity" | "last">[] = [];
  const unreadable: string[] = [];
  for (const id of ids) {
    try {
      const { identity, last, segments } = await readStoppedServer(fs, stateDir, id, acceptsDamagedValues);
      await closeSegments(segments);
      found.push({ identity, last });
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      unreadable.push(error.message);
    }
  }
  const former = new Set(found.flatMap(({ identity }) => identity.formerClusters ?? []));
  const [best, ...others] = found
    .filter(({ identity }) => !former.has(identity.clusterId))
    .toSorted((a, b) => b.last.term - a.last.term || b.last.index - a.last.index);
  if (best === undefined && !acceptsDamagedValues) return findSurvivor(fs, stateDir, true);
  if (best === undefined)
    throw new RaftKvError("corruption", `no server has intact files: ${unreadable.join(" ")}`);
  if (others.some(({ identity }) => identity.clusterId !== best.identity.clusterId)) {
    throw unusable(
      stateDir,
      "its servers belong to different clusters: move the files of the other clusters away",
    );
  }
  return { id: best.identity.serverId, unreadable };
}
