/**
 * Answers queries about past revisions from a backup archive, for commands run with --from. It restores only the state
 * that a query needs, and caches it. A base snapshot contains all uncompacted revisions, so some revisions older than
 * the snapshot are readable too.
 */
import { readChangesPage } from "../../engine/kv/history/changes-page.ts";
import type {
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
} from "../../engine/kv/history/history-types.ts";
import { convertBetweenRevisionAndTime } from "../../engine/kv/history/revision-time.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import { runAllSteps } from "../../engine/kv/steps.ts";
import type {
  ChangeBatch,
  KeysQuery,
  RevisionHistorySource,
  StoredKeyValue,
} from "../undo/history-source.ts";
import {
  withoutDamagedObjects,
  replayTo,
  findIndexAtTimeIfClockJumped,
  archiveEndsBeforeTime,
} from "./archived-state.ts";
import type { ArchivedHistory, RestorableSpan } from "./catalogue.ts";
import {
  chooseBaseSnapshot,
  spanCoversRestorePoint,
  lastSpanStartingBefore,
  earliestRestorableTimeMs,
  type RestoreTargetPoint,
} from "./choice.ts";
import { missingObjectsText, archivePositionText } from "./coverage-text.ts";
import type { DamageByObjectName } from "./log-reading.ts";
import { ArchiveReplay, type ArchiveReadContext } from "./replay.ts";
import { verifyLegacyLog } from "./confirmation.ts";

const GAP: ChangeBatch = { changes: [], isPartial: false, hasGap: true };

const MAX_KEYS_PER_PAGE = 4096;
const MAX_BYTES_PER_PAGE = 1024 * 1024;

type RevisionOrTimePoint = Exclude<RestoreTargetPoint, { readonly kind: "entry" }>;

/**
 * Reads past revisions from an archive. Only one method may run at a time. A generator such as `changes` does not count
 * as running while it is suspended at a `yield`.
 */
export class ArchiveHistorySource implements RevisionHistorySource, AsyncDisposable {
  readonly kind = "archive";
  readonly #readContext: ArchiveReadContext;
  readonly #archivedHistory: ArchivedHistory;
  readonly #damagedObjects: DamageByObjectName = new Map();
  readonly #warn: (warning: string) => void;
  readonly #warnings = new Set<string>();
  #currentReplay: ArchiveReplay | null = null;
  /**
   * The archive's last revision is normally in the last object's name. If the name lacks it, the log must be replayed
   * to find it, and this field caches the result.
   */
  #cachedNewestRevision: Revision | null = null;
  /** Each unfinished iterator adds its replay here, to keep the replay open. A replay can appear more than once. */
  readonly #replaysInUse: ArchiveReplay[] = [];

  /** `warn` receives a message for each incomplete result and each damaged object that was skipped. */
  constructor(readContext: ArchiveReadContext, cluster: ArchivedHistory, warn: (warning: string) => void) {
    this.#readContext = readContext;
    this.#archivedHistory = cluster;
    this.#warn = warn;
  }

  async lookUpRevisionTime(query: RevisionTimeQuery): Promise<RevisionTimeLookupResult> {
    const nowMs = (this.#readContext.wallMs ?? Date.now)();
    if ("revision" in query ? query.revision > (await this.#newestRevision()) : query.timeMs > nowMs) {
      const { revision, timeMs } = this.#archivedHistory.spans.at(-1)?.last ?? { revision: 0, timeMs: 0 };
      const newest = await this.#newestRevision();
      return { outcome: "future", revision: newest, timeMs: revision === newest ? timeMs : 0 };
    }
    const point: RevisionOrTimePoint =
      "revision" in query ? { kind: "revision", ...query } : { kind: "time", ...query };
    const found =
      point.kind === "time"
        ? await findIndexAtTimeIfClockJumped(
            this.#readContext,
            this.#archivedHistory,
            point.timeMs,
            this.#damagedObjects,
          )
        : null;
    if (found?.kind === "ambiguous")
      return { outcome: "ambiguous", revision: found.first, timeMs: 0, lastCandidate: found.last };
    if (found?.kind === "before") {
      const oldest = await this.#replayToPointOrNextBase({ kind: "revision", revision: 1 });
      return runAllSteps(convertBetweenRevisionAndTime(oldest.undoCompactionsAndGetStore(), query, nowMs));
    }
    const replay = await (found === null ? this.#replayToPointOrNextBase(point) : this.#restore(found));
    if (point.kind === "revision") replay.throwIfRevisionSkipped(point.revision);
    const moment = runAllSteps(
      convertBetweenRevisionAndTime(
        replay.undoCompactionsAndGetStore(),
        found === null ? query : { revision: replay.appliedPosition.revision },
        nowMs,
      ),
    );
    // If the requested revision or time is in a gap of the archive, attempt a restore to get the error that describes
    // the gap.
    if (
      moment.outcome !== "found" &&
      lastSpanStartingBefore(this.#intactHistory(), point) !== null &&
      this.#findRestorableSpan(point) === null
    )
      await this.#restore(point);
    if (!archiveEndsBeforeTime(this.#readContext, this.#archivedHistory, point, replay, found?.endMs))
      return moment;
    this.#warnOnce(
      `the archive ends at ${archivePositionText(replay.appliedPosition)}. It lacks any write that came later`,
    );
    return { ...moment, outcome: "future" };
  }

  async *keys({
    range,
    revision: asked,
    limit = Infinity,
    keysOnly,
    onNewestRevisionResolved,
  }: KeysQuery): AsyncGenerator<readonly StoredKeyValue[]> {
    const revision = asked ?? (await this.#newestRevision());
    if (asked === null) onNewestRevisionResolved?.(revision);
    const replay = await this.#openReplayContainingRevision(revision);
    await using _ = this.#keepOpen(replay);
    let [page, bytes, left] = [[] as StoredKeyValue[], 0, limit];
    for (const version of replay.undoCompactionsAndGetStore().versionsAt(range, revision)) {
      if (version === null) continue;
      if (left-- === 0) break;
      const { key, lease, modRevision } = version;
      const value = keysOnly === true ? "" : version.value;
      bytes += key.length + value.length;
      if (page.push({ key, value, lease, modRevision }) < MAX_KEYS_PER_PAGE && bytes < MAX_BYTES_PER_PAGE)
        continue;
      yield page;
      [page, bytes] = [[], 0];
    }
    yield page;
  }

  /**
   * Yields the changes in a revision range. If the archive lacks some of the revisions, warns and skips them. A query
   * for a single revision fails if the archive lacks that revision.
   */
  async *changes(query: Omit<ChangesQuery, "cursor">): AsyncGenerator<ChangeBatch> {
    const last = query.lastRevision || (await this.#newestRevision());
    // If `firstRevision` is 0, yield the whole history, including each key's version at the start of the archive.
    for (let first = query.firstRevision ?? 0; first <= last;) {
      const from = Math.max(1, first);
      const point = { kind: "revision", revision: from } as const;
      const readable = first === query.lastRevision ? from : await this.#firstReadableRevision(from);
      if (readable > from && first > 0) {
        const end = Math.min(readable - 1, last);
        this.#warnOnce(`the archive has a gap: it lacks the changes of the revisions ${from} to ${end}`);
        yield GAP;
        first = readable;
        continue;
      }
      const replay =
        first === 0
          ? await this.#replayToPointOrNextBase(point)
          : await this.#openReplayContainingRevision(from);
      await using _ = this.#keepOpen(replay);
      const lastRevision = await this.#advanceReplayTowardRevision(replay, from, last);
      if (lastRevision < replay.baseCompactedRevision) {
        if (first > 0) yield GAP;
        return;
      }
      let cursor = "";
      do {
        const page = runAllSteps(
          readChangesPage(replay.undoCompactionsAndGetStore(), {
            ...query,
            firstRevision: first,
            lastRevision,
            cursor,
          }),
        );
        yield page;
        ({ cursor } = page);
      } while (cursor !== "");
      first = lastRevision + 1;
    }
  }

  async grantedTtlSeconds(lease: LeaseId, revision: Revision): Promise<number | null> {
    const replay = await this.#replayToPointOrNextBase(
      { kind: "revision", revision: revision || (await this.#newestRevision()) },
      true,
    );
    return replay.stateMachine.store.leases.get(lease)?.ttlSeconds ?? null;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#replaceCurrentReplay(null);
  }

  #intactHistory(): ArchivedHistory {
    return this.#damagedObjects.size === 0
      ? this.#archivedHistory
      : withoutDamagedObjects(this.#archivedHistory, this.#damagedObjects);
  }

  /** Returns the restorable range of the log that contains the requested revision or time, or null. */
  #findRestorableSpan(point: RevisionOrTimePoint): RestorableSpan | null {
    const span = lastSpanStartingBefore(this.#intactHistory(), point);
    return span !== null && spanCoversRestorePoint(span, point, this.#archivedHistory) ? span : null;
  }

  /** Resolves to the highest revision in the archive, even if a gap makes it impossible to restore. */
  async #newestRevision(): Promise<Revision> {
    const marks = this.#archivedHistory.objects.filter((each) => each.kind !== "hash");
    const named = marks.reduce((most, { revision }) => Math.max(most, revision), 0);
    const last = marks.at(-1);
    const gap = this.#archivedHistory.gaps.find(({ firstRestorableAfter }) => firstRestorableAfter === null);
    if (gap !== undefined)
      this.#warnOnce(
        `the end of the archive cannot be read: ${missingObjectsText(this.#archivedHistory.clusterId, gap, this.#archivedHistory.branch)}`,
      );
    if (last?.revision !== 0 || last.index !== this.#archivedHistory.spans.at(-1)?.last.index) return named;
    this.#cachedNewestRevision ??= (await this.#restore(null)).stateMachine.revision;
    return this.#cachedNewestRevision;
  }

  /**
   * Resolves to the first revision at or after `revision` that is not in a gap of the archive, or to Infinity if there
   * is none. If damaged objects are known, resolves to `revision` itself, so that reading it reports the damage.
   */
  async #firstReadableRevision(revision: Revision): Promise<Revision> {
    const point = { kind: "revision", revision } as const;
    if (this.#findRestorableSpan(point) !== null || this.#damagedObjects.size > 0) return revision;
    if (this.#intactHistory().spans.every(({ first }) => first.revision < revision)) return Infinity;
    return Math.max(revision, (await this.#replayToPointOrNextBase(point)).baseCompactedRevision);
  }

  /** Resolves to a state, restored from the archive, in which `revision` can be read. */
  async #openReplayContainingRevision(revision: Revision): Promise<ArchiveReplay> {
    const point = { kind: "revision", revision } as const;
    const replay = await this.#replayToPointOrNextBase(point);
    return replay.baseCompactedRevision <= revision ? replay : this.#restore(point);
  }

  /**
   * Restores the archive up to the requested revision or time, reusing the current replay if possible.
   *
   * If no replay of the log can reach the point, opens the first base snapshot after the point instead. A snapshot
   * contains all revisions back to its last compaction, so the keys at the point may still be readable from it.
   */
  async #replayToPointOrNextBase(point: RevisionOrTimePoint, isExact = false): Promise<ArchiveReplay> {
    const [span, current] = [this.#findRestorableSpan(point), this.#currentReplay];
    if (span !== null) {
      const isUsable =
        point.kind === "revision" &&
        current !== null &&
        current.base.index <= chooseBaseSnapshot(span, point).index;
      const reached = current?.stateMachine.revision ?? 0;
      if (isUsable && (isExact ? current.isRevisionOfLastEntry(point.revision) : reached >= point.revision))
        return current;
      if (isUsable && reached < point.revision && current.base === chooseBaseSnapshot(span, point)) {
        if (await this.#tryReplayUpToPoint(current, span, point)) return current;
      }
      return this.#restore(point);
    }
    const base = this.#intactHistory().spans.find((each) =>
      point.kind === "time"
        ? earliestRestorableTimeMs(each) > point.timeMs
        : each.first.revision > point.revision,
    )?.bases[0];
    if (base === undefined) return this.#restore(point);
    if (current?.base === base) return current;
    const replay = await ArchiveReplay.open(this.#readContext, base, this.#damagedObjects);
    if (replay === null) return this.#replayToPointOrNextBase(point);
    await this.#replaceCurrentReplay(replay);
    return replay;
  }

  /**
   * Replays the log up to revision `last`, but stops at the next base snapshot to bound memory. Resolves to the
   * revision reached.
   */
  async #advanceReplayTowardRevision(
    replay: ArchiveReplay,
    from: Revision,
    last: Revision,
  ): Promise<Revision> {
    const span = this.#intactHistory().spans.findLast(({ first }) => first.index <= replay.base.index);
    const next = span?.bases.find(({ index, revision }) => index > replay.base.index && revision >= from);
    const point = { kind: "revision", revision: Math.min(last, next?.revision ?? Infinity) } as const;
    if (span !== undefined) await this.#tryReplayUpToPoint(replay, span, point);
    return Math.min(last, replay.stateMachine.revision);
  }

  async #tryReplayUpToPoint(
    replay: ArchiveReplay,
    span: RestorableSpan,
    point: RevisionOrTimePoint,
  ): Promise<boolean> {
    const isThere = await replay.replayUpTo(span.logs, point, this.#damagedObjects);
    await verifyLegacyLog(
      {
        readContext: this.#readContext,
        history: this.#archivedHistory,
        span,
        damagedObjects: this.#damagedObjects,
      },
      replay,
    );
    return isThere;
  }

  async #restore(point: RestoreTargetPoint | null): Promise<ArchiveReplay> {
    await this.#replaceCurrentReplay(null);
    const replay = await replayTo(this.#readContext, this.#archivedHistory, point, this.#damagedObjects);
    await this.#replaceCurrentReplay(replay);
    return replay;
  }

  async #replaceCurrentReplay(replay: ArchiveReplay | null): Promise<void> {
    const former = this.#currentReplay;
    this.#currentReplay = replay;
    await this.#closeIfUnused(former);
    if (replay === null) return;
    for (const why of this.#damagedObjects.values()) this.#warnOnce(`${why}. Other objects are used instead`);
  }

  #keepOpen(replay: ArchiveReplay): AsyncDisposable {
    this.#replaysInUse.push(replay);
    return {
      [Symbol.asyncDispose]: () => {
        this.#replaysInUse.splice(this.#replaysInUse.indexOf(replay), 1);
        return this.#closeIfUnused(replay);
      },
    };
  }

  async #closeIfUnused(replay: ArchiveReplay | null): Promise<void> {
    if (replay !== null && replay !== this.#currentReplay && !this.#replaysInUse.includes(replay))
      await replay[Symbol.asyncDispose]();
  }

  #warnOnce(text: string | null): void {
    if (text === null || this.#warnings.has(text)) return;
    this.#warnings.add(text);
    this.#warn(text);
  }
}
