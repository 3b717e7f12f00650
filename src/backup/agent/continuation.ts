/**
 * Decides in which archive folder a backup resumes. Each folder holds one history, that is, one version of a cluster's
 * log. Unless the cluster's log provably extends one of them, the backup starts a new folder (rule K5 in RULES.md).
 */
import { successfulAnswers, askAll } from "../../base/ask-all.ts";
import { RaftKvError } from "../../base/errors.ts";
import { decodeForApplying } from "../../engine/kv/commands/command-codec.ts";
import {
  MAX_LINEAGE_SAMPLES,
  NEVER_MATCHING_LINEAGE_CHECKSUM,
  checksumOfSampleAtOrBefore,
} from "../../engine/kv/state/lineage.ts";
import type { LogReply } from "../../net/wire/wire.ts";
import { entriesFromWire } from "../../net/wire/codec.ts";
import { checkObjectAncestry, lastCommonIndex, hasDivergedObjects } from "../archive/ancestry.ts";
import { buildArchivedHistory, type ArchivedHistory } from "../archive/catalogue.ts";
import { lastKnownCommittedIndex, findOriginMarker } from "../archive/choice.ts";
import {
  historyFolder,
  markerFormatVersionField,
  type ArchivePosition,
  type ParsedOriginMarkerName,
} from "../archive/layout.ts";
import type { SourceMember, SourceMembers } from "./sources.ts";
import { listArchivedHistories, writeMarker } from "../archive/archive-objects.ts";
import type { ObjectStore } from "../objects/object-store.ts";

const CALL_TIMEOUT_MS = 5000;
/** Only commands have timestamps. `memberConfirmsArchivedTimestamp` looks back over at most this many entries to find one. */
const MAX_ENTRIES_TO_SCAN_FOR_TIMESTAMP = 32;

export interface HistoryToAppendTo {
  /** The contents of the archive folder to append to. A new folder has no objects. */
  readonly history: ArchivedHistory;
  /**
   * For a new folder, the markers that record where its log branches off from each existing folder's log. They are
   * stored before any data.
   */
  readonly originMarkers: readonly Omit<ParsedOriginMarkerName, "timeMs">[];
  /** Whether a new folder is needed only because the cluster is a standby that has loaded a fresh copy of its source. */
  readonly followsLoad?: boolean;
}

/** Reads a member's log position and lineage. Rejects with RaftKvError unless the member has every acknowledged write. */
export async function readUpToDateLogPosition(source: SourceMember, clusterId: string): Promise<LogReply> {
  const reply = await source.call("ReadLog", { clusterId }, CALL_TIMEOUT_MS);
  if (reply.isCurrent && reply.clusterId === clusterId) return reply;
  throw new RaftKvError("unavailable", "the cluster has no leader");
}

/**
 * Returns the archive folder whose log is a prefix of the cluster's log, or else a new folder. Rejects with
 * RaftKvError.
 *
 * `member` is a member's ReadLog reply. Request it after listing `histories`, or a recently uploaded object would seem
 * to be ahead of the cluster.
 *
 * `divergedFolders` are skipped: their lineage samples match the cluster's, but their entries are known to differ.
 */
export async function chooseHistoryToAppendTo(
  histories: readonly ArchivedHistory[],
  member: LogReply,
  sources: SourceMembers,
  divergedFolders: ReadonlySet<string>,
): Promise<HistoryToAppendTo> {
  const { clusterId, waypoints } = member;
  const own = histories
    .filter((each) => each.clusterId === clusterId)
    .toSorted((a, b) => b.branch - a.branch);
  for (const history of own.filter((each) => !divergedFolders.has(historyFolder(each)))) {
    // An empty base fits every log of the cluster, so it must not bring back a history that a later one has replaced.
    const isJustBegun = history === own[0] && endsJustBeforeFirstCommand(history, member);
    if (isJustBegun || (await isHistoryPrefixOfClusterLog(history, member, sources)))
      return { history, originMarkers: [] };
  }
  // Ignore folders without any log entry or snapshot. Their agent has just started, or failed to store its first
  // snapshot.
  const filled = histories.filter((each) => lastKnownCommittedIndex(each) > 0);
  const branch = (own.find((each) => filled.includes(each))?.branch ?? 0) + 1;
  const origins = filled.map((other): Omit<ParsedOriginMarkerName, "timeMs"> => {
    const [parent, shared] = [historyFolder(other), lastCommonIndex(other, member)];
    const index = divergedFolders.has(parent)
      ? (waypoints.findLast((each) => each.index < shared)?.index ?? 0)
      : shared;
    return {
      kind: "origin",
      clusterId,
      branch,
      index,
      parent,
      parentLastIndex: lastKnownCommittedIndex(other),
    };
  });
  const followsLoad = own.every(
    (each) =>
      checksumOfSampleAtOrBefore(waypoints, lastKnownCommittedIndex(each) || 1) ===
      NEVER_MATCHING_LINEAGE_CHECKSUM,
  );
  return {
    history: buildArchivedHistory(clusterId, [], { branch, markers: [] }),
    originMarkers: origins,
    followsLoad,
  };
}

/**
 * An operator may restore a copy of the cluster as a test, and back the copy up to the same archive. The copy's origin
 * marker then says that it has replaced `own`, the history of this agent's cluster. If this agent's cluster is still
 * running, this function writes a marker that says so. Resolves to the histories of all folders.
 */
export async function recordClusterWasNotReplaced(
  { store, wallMs }: { readonly store: ObjectStore; readonly wallMs: () => number },
  own: ArchivedHistory,
  isRunning: () => Promise<boolean>,
): Promise<readonly ArchivedHistory[]> {
  const all = await listArchivedHistories(store);
  const later = all.filter((each) => (findOriginMarker(each, own)?.parentLastIndex ?? 0) > 0);
  const { clusterId, branch } = own;
  for (const other of later.filter((each) => findOriginMarker(own, each)?.parentLastIndex !== 0))
    if (await isRunning())
      await writeMarker(store, {
        kind: "origin",
        // Use the format of the copy's marker, so that a release that reads that marker also reads this correction.
        ...markerFormatVersionField(findOriginMarker(other, own)?.format !== 1),
        clusterId,
        branch,
        index: 0,
        parent: historyFolder(other),
        parentLastIndex: 0,
        timeMs: Math.floor(wallMs()),
      });
  return all;
}

async function isHistoryPrefixOfClusterLog(
  history: ArchivedHistory,
  member: LogReply,
  sources: SourceMembers,
): Promise<boolean> {
  const last = history.objects.findLast((each) => each.kind !== "hash");
  if (last === undefined || hasDivergedObjects(history, member)) return false;
  if (last.trace !== undefined) return checkObjectAncestry(last, member) === "own";
  if (last.timeMs === member.timeMs && last.revision === member.revision) return true;
  const answers = successfulAnswers(
    await askAll(sources.all, (source) => memberConfirmsArchivedTimestamp(source, member.clusterId, last)),
  );
  if (answers.length === 0) throw new RaftKvError("unavailable", "no member answers");
  return answers.includes(true);
}

/**
 * An agent that starts with a new cluster may take its base before the first command, where the lineage begins. Such a
 * base has neither a checksum nor a time. It holds the empty state, which no rollback can change.
 */
function endsJustBeforeFirstCommand(history: ArchivedHistory, member: LogReply): boolean {
  const last = history.objects.findLast((each) => each.kind !== "hash");
  if (last?.kind !== "base" || last.timeMs !== 0 || last.revision !== 1) return false;
  const { waypoints } = member;
  const firstCommandIndex = waypoints.length < MAX_LINEAGE_SAMPLES ? waypoints[0]?.index : undefined;
  return firstCommandIndex === last.index + 1 && !hasDivergedObjects(history, member);
}

/**
 * Resolves to whether the member's last command at or before `index` has the timestamp `timeMs`. Archives of release
 * 0.3 have no lineage samples, so this is how they are matched to a cluster.
 */
async function memberConfirmsArchivedTimestamp(
  source: SourceMember,
  clusterId: string,
  { index, timeMs }: ArchivePosition,
): Promise<boolean> {
  await readUpToDateLogPosition(source, clusterId);
  for (let from = index; from > Math.max(0, index - MAX_ENTRIES_TO_SCAN_FOR_TIMESTAMP); from--) {
    const reply = await source.call("ReadLog", { clusterId, from }, CALL_TIMEOUT_MS);
    const payload = entriesFromWire(from, reply.entries)[0]?.payload;
    if (payload === undefined) break;
    if (payload.kind === "command") return decodeForApplying(payload.command).timeMs === timeMs;
  }
  return false;
}
