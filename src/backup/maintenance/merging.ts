/**
 * Merges small log objects in two independent phases. `mergeLogs` writes a larger copy. Later, `redundantLogObjects`
 * finds the originals that can be deleted.
 *
 * Several agents may do this concurrently, and must not delete each other's copies. Objects are therefore ranked by
 * entry count and then by name, and an object is deleted only if higher-ranked objects replace it. The highest-ranked
 * intact copy of each entry always survives.
 */
import { requireDefined } from "../../base/assert.ts";
import { binarySearchFirst } from "../../base/bisect.ts";
import { entryByteLength, type Entry } from "../../engine/raft/entry.ts";
import { MAX_LOG_OBJECT_BYTES, writeLogObject } from "../archive/archive-objects.ts";
import type { ArchivedHistory, LogObject } from "../archive/catalogue.ts";
import { formatObjectName } from "../archive/layout.ts";
import { timesForLogObjectName, entryTimestampsFromObjectNames } from "../archive/times.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import type { ObjectIntegrityChecker } from "./object-checks.ts";
import { isLogObjectConsistentWithLineage } from "../archive/log-reading.ts";

/** Only objects below this stored size are merged. */
const MAX_MERGE_SOURCE_BYTES = 2 * 1024 * 1024;
/** The maximum total size of the entries in a merged object. It is low because encoding the entries blocks the agent. */
const MAX_MERGED_BYTES = MAX_LOG_OBJECT_BYTES / 2;
const MIN_OBJECTS_PER_MERGE = 8;
const MAX_CONCURRENT_READS = 4;

export interface LogMergeContext {
  readonly store: ObjectStore;
  readonly integrityChecker: ObjectIntegrityChecker;
  /**
   * The names of log objects that have reached the uncompressed size limit. They are not merged again, however small
   * they are after compression.
   */
  readonly namesOfLogsAtSizeLimit: Set<string>;
}

/** Merges adjacent small log objects into larger ones. Rejects if a write to the object store fails. */
export async function mergeLogs(merging: LogMergeContext, cluster: ArchivedHistory): Promise<void> {
  for (const run of groupAdjacentSmallLogObjects(merging, cluster)) {
    let merged = new MergedLog();
    for (let at = 0; at < run.length; at += MAX_CONCURRENT_READS) {
      const logs = run.slice(at, at + MAX_CONCURRENT_READS);
      const contents = await Promise.all(logs.map((log) => merging.integrityChecker.tryReadEntries(log)));
      for (const [n, log] of logs.entries()) {
        const entries = contents[n] ?? null;
        const isFull = entries !== null && !merged.canFit(entries);
        if (entries === null || isFull || !merged.isContinuedBy(log, entries)) {
          await merged.write(merging, isFull);
          merged = new MergedLog();
        }
        if (entries !== null) merged.add(log, entries);
      }
    }
    await merged.write(merging, false);
  }
}

class MergedLog {
  readonly #inputLogObjects: LogObject[] = [];
  readonly #entries: Entry[] = [];
  #totalEntryBytes = 0;

  canFit(entries: readonly Entry[]): boolean {
    return (
      entries.reduce((sum, entry) => sum + entryByteLength(entry), this.#totalEntryBytes) <= MAX_MERGED_BYTES
    );
  }

  /**
   * Returns whether `log` may be appended to this merged object. The running checksum of `log` must continue from the
   * log object that was appended last. Objects with and without running checksums are never merged together.
   */
  isContinuedBy(log: LogObject, entries: readonly Entry[]): boolean {
    const last = this.#inputLogObjects.at(-1);
    if (last === undefined) return true;
    return (
      (last.trace === undefined) === (log.trace === undefined) &&
      isLogObjectConsistentWithLineage(log, entries, last.index, last.trace?.runningLogChecksum)
    );
  }

  add(source: LogObject, entries: readonly Entry[]): void {
    const reached = this.#entries.at(-1)?.index ?? 0;
    this.#inputLogObjects.push(source);
    for (const entry of entries.filter(({ index }) => index > reached)) {
      this.#entries.push(entry);
      this.#totalEntryBytes += entryByteLength(entry);
    }
  }

  async write(
    { store, integrityChecker, namesOfLogsAtSizeLimit }: LogMergeContext,
    isFull: boolean,
  ): Promise<void> {
    const last = this.#inputLogObjects.at(-1);
    if (last === undefined) return;
    let { name } = last;
    if (this.#inputLogObjects.length > 1) {
      const { firstTimeMs, timeMs } = timesForLogObjectName(
        entryTimestampsFromObjectNames(this.#inputLogObjects),
      );
      name = formatObjectName(
        await writeLogObject(store, { ...last, entries: this.#entries, firstTimeMs, timeMs }),
      );
      integrityChecker.unmarkAsDamaged(name);
    }
    if (isFull) namesOfLogsAtSizeLimit.add(name);
  }
}

/**
 * Groups the small log objects into sequences whose entries have no gap. A sequence ends at a base snapshot, because
 * expiry deletes the log up to a base snapshot, and can only delete whole objects.
 */
function groupAdjacentSmallLogObjects(
  { integrityChecker, namesOfLogsAtSizeLimit }: LogMergeContext,
  cluster: ArchivedHistory,
): readonly (readonly LogObject[])[] {
  const bases = cluster.objects.filter(({ kind }) => kind === "base");
  const runs: LogObject[][] = [];
  let open: LogObject[] = [];
  for (const log of fewestLogsCoveringAllEntries(
    sortedLogObjects(cluster).filter((each) => !integrityChecker.isDamaged(each)),
  )) {
    const isSmall = log.size < MAX_MERGE_SOURCE_BYTES && !namesOfLogsAtSizeLimit.has(log.name);
    const previous = open.at(-1);
    const follows =
      previous !== undefined &&
      log.firstIndex <= previous.index + 1 &&
      !bases.some(({ index }) => previous.firstIndex <= index && index <= previous.index);
    if (!isSmall || !follows) runs.push((open = []));
    if (isSmall) open.push(log);
  }
  return runs.map(dropLargeLeadingObjects).filter(({ length }) => length >= MIN_OBJECTS_PER_MERGE);
}

/**
 * Drops objects from the front of `run` as long as the first one is larger than all later ones together. Otherwise
 * every merge would rewrite the large object that the previous merge produced.
 */
function dropLargeLeadingObjects(run: readonly LogObject[]): readonly LogObject[] {
  let rest = run.reduce((sum, { size }) => sum + size, 0);
  const first = run.findIndex(({ size }) => size <= (rest -= size));
  return first < 0 ? [] : run.slice(first);
}

/**
 * Yields groups of log objects that can be deleted, because other objects hold all their entries. Those other objects
 * must be intact, and must have been stored for long enough, which `isSettled` decides.
 */
export async function* redundantLogObjects(
  checks: ObjectIntegrityChecker,
  cluster: ArchivedHistory,
  isSettled: (log: LogObject) => boolean,
): AsyncGenerator<readonly LogObject[]> {
  const logs = sortedLogObjects(cluster);
  const kept = fewestLogsCoveringAllEntries(logs.filter((log) => isSettled(log) && !checks.isDamaged(log)));
  const covered = logs.flatMap((log) => {
    const covers = findCoveringLogObjects(log, kept);
    return covers === null ? [] : [{ log, covers }];
  });
  for (const group of Map.groupBy(covered, ({ covers }) => covers.map(({ name }) => name).join()).values()) {
    let replaced = group.map(({ log }) => log);
    for (const cover of requireDefined(group[0], "a group has a member").covers) {
      const entries = await checks.tryReadEntries(cover);
      replaced = entries === null ? [] : logsConsistentWithReplacement(replaced, cover, entries);
    }
    if (replaced.length > 0) yield replaced;
  }
}

/**
 * Returns the `logs` whose running checksums agree with `cover`, the object that replaces them. `entries` is the
 * content of `cover`.
 *
 * The logs are checked from newest to oldest, so that each entry is checksummed only about once. Suppose that `cover`
 * ends at index 300, and the logs end at 200 and 100. Once the checksum at 200 is found to lead to the one at 300, the
 * checksum at 100 only has to lead to the one at 200.
 */
function logsConsistentWithReplacement(
  logs: readonly LogObject[],
  cover: LogObject,
  entries: readonly Entry[],
): LogObject[] {
  let later = cover;
  return logs
    .toSorted((a, b) => b.index - a.index)
    .filter((log) => {
      if (log.index > cover.index || log.trace === undefined) return true;
      const between = entries.slice(log.index + 1 - cover.firstIndex, later.index + 1 - cover.firstIndex);
      const isSame = isLogObjectConsistentWithLineage(
        { ...later, firstIndex: log.index + 1 },
        between,
        log.index,
        log.trace.runningLogChecksum,
      );
      if (isSame) later = log;
      return isSame;
    });
}

/**
 * Returns objects of `kept` that together contain all entries of `log`, so that `log` can be deleted. Returns null if
 * there are none.
 *
 * Two overlapping objects must not each be deleted in favour of the other. So an object qualifies only if it has more
 * entries than `log`, or equally many and a name that sorts later.
 */
function findCoveringLogObjects(log: LogObject, kept: readonly LogObject[]): readonly LogObject[] | null {
  const covers: LogObject[] = [];
  let at = binarySearchFirst(0, kept.length, (n) => (kept[n]?.index ?? 0) >= log.firstIndex);
  for (let reached = log.firstIndex - 1; reached < log.index; at += 1) {
    const cover = kept[at];
    if (cover === undefined || cover.firstIndex > reached + 1 || cover.index <= reached) return null;
    if (!hasMoreEntriesOrWinsTie(cover, log)) return null;
    covers.push(cover);
    reached = cover.index;
  }
  return covers;
}

function hasMoreEntriesOrWinsTie(a: LogObject, b: LogObject): boolean {
  const moreEntries = a.index - a.firstIndex - (b.index - b.firstIndex);
  return moreEntries === 0 ? a.name > b.name : moreEntries > 0;
}

/** Returns the log objects sorted by first index. Among equal first indexes, the object with more entries comes first. */
function sortedLogObjects({ objects }: ArchivedHistory): readonly LogObject[] {
  const logs = objects.filter((each) => each.kind === "log");
  return logs.toSorted((a, b) => a.firstIndex - b.firstIndex || (hasMoreEntriesOrWinsTie(a, b) ? -1 : 1));
}

/** Returns the smallest subset of `logs` that still contains all their entries, in log order. */
function fewestLogsCoveringAllEntries(logs: readonly LogObject[]): readonly LogObject[] {
  const chosen: LogObject[] = [];
  for (const log of logs) {
    if (log.index <= (chosen.at(-1)?.index ?? 0)) continue;
    const beforeLast = chosen.at(-2);
    if (beforeLast !== undefined && log.firstIndex <= beforeLast.index + 1) chosen.pop();
    chosen.push(log);
  }
  return chosen;
}
