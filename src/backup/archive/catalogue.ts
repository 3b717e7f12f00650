/**
 * Computes what an archive can restore from its object names alone (layout.ts).
 *
 * Example: bases (full snapshots) exist at entries 100 and 500, and log objects for 101-200, 301-400 and 501-600. The
 * restorable spans are 100-200 and 500-600. The gap between them lacks 201-300, so the object 301-400 is stranded.
 */
import { skewAdjustedTimestampMs } from "../../engine/kv/history/time-search.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import {
  parseObjectName,
  type ParsedBaseSnapshotName,
  type ParsedStateHashName,
  type ParsedLogObjectName,
  type ArchivePosition,
  historyFolder,
  type ParsedMarkerName,
  type ParsedObjectName,
} from "./layout.ts";

/** An object in the archive's listing. `size` is its stored size in bytes. */
export interface ListedObject {
  readonly name: string;
  readonly size: number;
  readonly modifiedMs?: number;
}

export type BaseSnapshotObject = ParsedBaseSnapshotName & ListedObject;
export type LogObject = ParsedLogObjectName & ListedObject;
export type StateHashObject = ParsedStateHashName & ListedObject;
export type ArchiveObject = BaseSnapshotObject | LogObject | StateHashObject;

/** A part of the log that can be restored at any of its indexes. */
export interface RestorableSpan {
  readonly first: ArchivePosition;
  readonly last: ArchivePosition;
  /** The base snapshots, oldest first. Never empty: the oldest is at `first`. */
  readonly bases: readonly BaseSnapshotObject[];
  /** The log objects with an entry after `first`, sorted by first index. They may overlap. */
  readonly logs: readonly LogObject[];
}

/** A range of the log that cannot be restored, because objects are missing from the archive. */
export interface ArchiveGap {
  /** The gap begins after this state, which is still restorable. null if the gap is at the start of the archive. */
  readonly lastRestorableBefore: ArchivePosition | null;
  /** The gap ends before this state, which is restorable again. null if the gap extends to the end of the archive. */
  readonly firstRestorableAfter: ArchivePosition | null;
  /** The log entries that the archive lacks. null for a gap at the start of the archive, which lacks a base snapshot instead. */
  readonly missingIndexRange: readonly [first: LogIndex, last: LogIndex] | null;
  /** The log objects in the gap. They cannot be replayed, because no unbroken log connects them to a base snapshot. */
  readonly unreplayableLogObjects: readonly LogObject[];
}

/**
 * The archived objects of one history, and the ranges that they can restore. A history is one timeline of a cluster's
 * log. If the log diverges from the archive, as after a disk rollback, a new history begins with the next `branch`
 * number.
 */
export interface ArchivedHistory {
  readonly clusterId: string;
  readonly branch: number;
  readonly markers: readonly (ParsedMarkerName & ListedObject)[];
  /** The restorable spans, oldest first. An agent resumes at the end of the last span. */
  readonly spans: readonly RestorableSpan[];
  readonly gaps: readonly ArchiveGap[];
  /** All objects, sorted by log index. A log object is sorted by the index of its last entry. */
  readonly objects: readonly ArchiveObject[];
  readonly bytes: number;
}

/**
 * Groups an archive's objects into one history per folder. The histories are sorted by the time of their last
 * restorable state. Throws NewerFormatError.
 */
export function buildArchiveCatalogue(listing: readonly ListedObject[]): readonly ArchivedHistory[] {
  const named = listing.flatMap((listed): (ParsedObjectName & ListedObject)[] => {
    const parsed = parseObjectName(listed.name);
    return parsed === null ? [] : [{ ...parsed, ...listed }];
  });
  const endOf = ({ spans }: ArchivedHistory): number => spans.at(-1)?.last.timeMs ?? 0;
  const histories = Map.groupBy(named, historyFolder)
    .values()
    .flatMap((own) => {
      const notes = own.filter((each) => each.kind === "origin" || each.kind === "quiet");
      const objects = own.filter((each) => each.kind !== "origin" && each.kind !== "quiet");
      const { clusterId = "", branch = 1 } = own[0] ?? {};
      return [buildArchivedHistory(clusterId, objects, { branch, markers: notes })];
    });
  return [...histories].toSorted((a, b) => endOf(a) - endOf(b));
}

/** Works out from the objects of one folder which ranges of the log can be restored, and where the gaps are. */
export function buildArchivedHistory(
  clusterId: string,
  unsorted: readonly ArchiveObject[],
  { branch, markers }: Pick<ArchivedHistory, "branch" | "markers"> = { branch: 1, markers: [] },
): ArchivedHistory {
  const objects = unsorted.toSorted(
    (a, b) => a.index - b.index || (a.modifiedMs ?? 0) - (b.modifiedMs ?? 0) || (a.name < b.name ? -1 : 1),
  );
  const logs = objects.filter((each) => each.kind === "log").toSorted((a, b) => a.firstIndex - b.firstIndex);
  const spans: RestorableSpan[] = [];
  let bases = objects.filter((each) => each.kind === "base");
  for (let base = bases[0]; base !== undefined; base = bases[0]) {
    const span = restorableSpanFromBase(base, bases, logs);
    spans.push(span);
    bases = bases.slice(span.bases.length);
  }
  const bytes = objects.reduce((sum, { size }) => sum + size, 0);
  // Log objects may precede the oldest base snapshot merely because the first upload of a snapshot failed. That is not
  // a gap. But an agent uploads state hashes only after it has stored a snapshot. So a hash that precedes the oldest
  // snapshot shows that an earlier snapshot was lost.
  const hadBase = ({ index }: ArchivePosition): boolean =>
    objects.some((each) => each.kind === "hash" && each.index < index);
  const gaps = findGaps(
    spans,
    logs,
    Math.max(objects.at(-1)?.index ?? 0, lastIdleMarkerIndex(markers)),
  ).filter(
    ({ lastRestorableBefore, firstRestorableAfter }) =>
      lastRestorableBefore !== null || firstRestorableAfter === null || hadBase(firstRestorableAfter),
  );
  return { clusterId, branch, markers, spans, gaps, objects, bytes };
}

/** Returns the highest log index that an idle marker names; 0 if there is no marker. */
export function lastIdleMarkerIndex(notes: ArchivedHistory["markers"]): LogIndex {
  return notes.reduce((most, { kind, index }) => (kind === "quiet" ? Math.max(most, index) : most), 0);
}

function restorableSpanFromBase(
  base: BaseSnapshotObject,
  allBases: readonly BaseSnapshotObject[],
  allLogs: readonly LogObject[],
): RestorableSpan {
  const logs: LogObject[] = [];
  let reached = base.index;
  for (const log of allLogs) {
    if (log.firstIndex > reached + 1) break;
    if (log.index <= base.index) continue;
    logs.push(log);
    reached = Math.max(reached, log.index);
  }
  const bases = allBases.filter(({ index }) => index <= reached);
  const marks = [...bases, ...logs].toSorted((a, b) => a.index - b.index);
  const { index, revision, timeMs } = base;
  const last = {
    index: reached,
    revision: marks.reduce((most, mark) => Math.max(most, mark.revision), 0),
    timeMs: marks.reduce((beforeMs, mark) => skewAdjustedTimestampMs(beforeMs, mark.timeMs || beforeMs), 0),
    ...(!marks.some((mark) => mark.index === reached && mark.revision > 0) && { mayBeLater: true }),
  };
  return { first: { index, revision, timeMs }, last, bases, logs };
}

/**
 * Returns the gaps before, between and after the restorable spans. `lastIndex` is the last entry that is known to have
 * been archived, even if its log object is now missing. For example, a hash of the state after entry 100 proves that
 * entry 100 was archived, because the agent uploads the entry first.
 */
function findGaps(
  spans: readonly RestorableSpan[],
  logs: readonly LogObject[],
  lastIndex: LogIndex,
): readonly ArchiveGap[] {
  return [...spans, null].flatMap((next, at): ArchiveGap[] => {
    const [after, before] = [spans[at - 1]?.last ?? null, next?.first ?? null];
    const stranded = logs.filter(
      ({ index }) => index > (after?.index ?? 0) && index <= (before?.index ?? Infinity),
    );
    if (after === null)
      return stranded.length === 0
        ? []
        : [
            {
              lastRestorableBefore: after,
              firstRestorableAfter: before,
              missingIndexRange: null,
              unreplayableLogObjects: stranded,
            },
          ];
    const later = logs.find(({ firstIndex }) => firstIndex > after.index);
    const end = Math.min((later?.firstIndex ?? Infinity) - 1, before?.index ?? lastIndex);
    return end <= after.index
      ? []
      : [
          {
            lastRestorableBefore: after,
            firstRestorableAfter: before,
            missingIndexRange: [after.index + 1, end],
            unreplayableLogObjects: stranded,
          },
        ];
  });
}

/**
 * Returns the stored sizes of the newest base snapshot and of the log after it. A new snapshot is due once that log is
 * as large as the newest snapshot.
 */
export function sizesOfNewestBaseAndLaterLog({ bases, logs }: RestorableSpan): {
  readonly baseBytes: number;
  readonly logBytes: number;
} {
  const { index, size } = bases.at(-1) ?? { index: 0, size: 0 };
  const later = logs.filter((log) => log.index > index);
  return { baseBytes: size, logBytes: later.reduce((sum, log) => sum + log.size, 0) };
}

/** Returns the running checksum of the log at the span's last entry, or 0 if no object records it. */
export function runningChecksumAtEnd({ bases, logs, last }: RestorableSpan): number {
  const end = [...bases, ...logs].find(({ index, trace }) => index === last.index && trace !== undefined);
  return end?.trace?.runningLogChecksum ?? 0;
}
