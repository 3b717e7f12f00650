/**
 * Restores the state at a given revision, time or log index from an archive. A damaged object is skipped if other
 * objects have the same entries.
 */
import { RaftKvError } from "../../base/errors.ts";
import { closeOnError } from "../../engine/storage/fs/file-system.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { ambiguousTimeError } from "../undo/history-source.ts";
import { listArchivedHistories, readArchivedHistory } from "./archive-objects.ts";
import { buildArchivedHistory, type ArchivedHistory, type RestorableSpan } from "./catalogue.ts";
import {
  chooseBaseSnapshot,
  chooseHistoryToRestore,
  lastKnownCommittedIndex,
  restorePointText,
  spanCoversRestorePoint,
  lastSpanStartingBefore,
  type RestoreTargetPoint,
  findOriginMarker,
} from "./choice.ts";
import {
  restorePointArgument,
  describeRestorableSpans,
  archivePositionText,
  missingObjectsText,
  isoTimeText,
} from "./coverage-text.ts";
import type { DamageByObjectName } from "./log-reading.ts";
import { ArchiveReplay, type ArchiveReadContext } from "./replay.ts";
import {
  verifyLastHashBeforeRestorePoint,
  verifyLegacyLog,
  verifyLineageAcrossGaps,
} from "./confirmation.ts";
import { findIndexRangeAtTime } from "./times.ts";
import { knownIdleUntilMs } from "./quiet-time.ts";
import { markObjectsPastForkAsDamaged } from "./forks.ts";

export interface ArchivedState extends AsyncDisposable {
  readonly replay: ArchiveReplay;
  /** Warnings for the user, for example about damaged objects that were skipped. */
  readonly warnings: readonly string[];
}

/**
 * Restores the state at `point`, or the archive's latest state if `point` is null. `clusterId` selects one of the
 * archived clusters (see `chooseHistoryToRestore`). Rejects with the store's errors, or with RaftKvError:
 * - "corruption" if a required object is missing or damaged.
 * - "failedPrecondition" if the archive does not cover `point`.
 */
export async function openArchivedState(
  readContext: ArchiveReadContext,
  clusterId: string | null,
  point: RestoreTargetPoint | null,
): Promise<ArchivedState> {
  const { store } = readContext;
  const histories = await listArchivedHistories(store);
  const cluster = chooseHistoryToRestore(store.location, histories, clusterId, point, readContext.wallMs?.());
  const damaged: DamageByObjectName = new Map();
  const found =
    point?.kind === "time"
      ? await findIndexAtTimeIfClockJumped(readContext, cluster, point.timeMs, damaged)
      : null;
  if (found?.kind === "before") throw unrestorableError(store.location, cluster, new Map(), point, null);
  if (point !== null && found?.kind === "ambiguous")
    throw ambiguousTimeError(restorePointText(point), found.first, found.last);
  const entry = found?.kind === "entry" ? found : null;
  const exact = point?.kind === "revision" ? { ...point, cutsEntry: true } : point;
  const replay = await replayTo(readContext, cluster, entry ?? exact, damaged);
  const warnings = Array.from(new Set(damaged.values()), (why) => `${why}. Other objects were used instead`);
  if (point !== null && archiveEndsBeforeTime(readContext, cluster, point, replay, entry?.endMs)) {
    await replay[Symbol.asyncDispose]();
    const quietMs = knownIdleUntilMs(cluster, (readContext.wallMs ?? Date.now)());
    const since = quietMs > replay.appliedPosition.timeMs ? ` after ${isoTimeText(quietMs)}` : "";
    const why = `the archive ends at ${archivePositionText(replay.appliedPosition)}, and cannot tell whether the cluster wrote more${since}`;
    throw new RaftKvError(
      "failedPrecondition",
      `${restorePointText(point)} cannot be restored from ${store.location}: ${why}. For its last state, use --at ${replay.appliedPosition.revision}`,
    );
  }
  for (const parent of point === null && clusterId === null ? histories : [])
    if ((findOriginMarker(cluster, parent)?.index || Infinity) < lastKnownCommittedIndex(parent))
      warnings.push(
        `this cluster was restored or forced without the last entries of another one: ${describeRestorableSpans(parent)}`,
      );
  return { replay, warnings, [Symbol.asyncDispose]: () => replay[Symbol.asyncDispose]() };
}

type TimeLookupResult =
  | { readonly kind: "entry"; readonly index: number; readonly endMs: number }
  | { readonly kind: "ambiguous"; readonly first: Revision; readonly last: Revision }
  | { readonly kind: "before" };

/**
 * Finds the log position for `timeMs` if the cluster's clock jumped while the log was written. Resolves to null if
 * there was no clock jump.
 */
export async function findIndexAtTimeIfClockJumped(
  readContext: ArchiveReadContext,
  history: ArchivedHistory,
  timeMs: number,
  damaged: DamageByObjectName,
): Promise<TimeLookupResult | null> {
  const { store, wallMs = Date.now } = readContext;
  const found = await findIndexRangeAtTime(store, history, timeMs, wallMs(), damaged);
  if (found === null) return null;
  if (found.isUnambiguous)
    return found.first === 0 ? { kind: "before" } : { kind: "entry", index: found.last, endMs: found.endMs };
  const revisionAfter = async (index: number): Promise<Revision> => {
    await using replay = await replayTo(readContext, history, { kind: "entry", index }, damaged);
    return replay.appliedPosition.revision;
  };
  return {
    kind: "ambiguous",
    first: await revisionAfter(found.first),
    last: await revisionAfter(found.last),
  };
}

/**
 * Returns whether the requested time is after both the archive's last entry and its last idle marker. If so, the
 * archive may lack writes from before the requested time.
 */
export function archiveEndsBeforeTime(
  { wallMs = Date.now }: ArchiveReadContext,
  history: ArchivedHistory,
  point: RestoreTargetPoint,
  { appliedPosition }: ArchiveReplay,
  endMs: number = appliedPosition.timeMs,
): boolean {
  if (
    point.kind !== "time" ||
    point.timeMs <= endMs ||
    appliedPosition.index < lastKnownCommittedIndex(history)
  )
    return false;
  return point.timeMs > knownIdleUntilMs(history, wallMs());
}

/** Returns a copy of the history without the damaged objects, and with its spans recalculated. */
export function withoutDamagedObjects(
  { clusterId, objects, ...rest }: ArchivedHistory,
  damaged: DamageByObjectName,
): ArchivedHistory {
  return buildArchivedHistory(
    clusterId,
    objects.filter(({ name }) => !damaged.has(name)),
    rest,
  );
}

/**
 * Restores a cluster's archived state at `asked`, or its latest state if `asked` is null. If an object is damaged or
 * cannot be read, the restore tries to get the same data from other objects.
 */
export async function replayTo(
  readContext: ArchiveReadContext,
  cluster: ArchivedHistory,
  asked: RestoreTargetPoint | null,
  damaged: DamageByObjectName,
): Promise<ArchiveReplay> {
  const { store } = readContext;
  await markObjectsPastForkAsDamaged(store, cluster, damaged);
  const unreadable = new Map<string, RaftKvError>();
  async function* get(name: string, unpackWhen?: Promise<void>): AsyncGenerator<Uint8Array> {
    try {
      yield* store.get(name, unpackWhen);
    } catch (error) {
      if (!(error instanceof RaftKvError) || error.code === "corruption") throw error;
      unreadable.set(name, error);
      throw new RaftKvError("corruption", error.message);
    }
  }
  const avoiding = {
    ...readContext,
    store: { location: store.location, get, list: (prefix: string) => store.list(prefix) },
  };
  return replaySkippingDamage(avoiding, cluster, asked, damaged).catch((error: unknown) => {
    // `get` above reports an unreadable object as corrupt, so that the replay skips it. If the replay still fails,
    // throw the original read error. That failure may be temporary, whereas "corruption" advises the user to restore an
    // earlier state.
    throw unreadable.entries().find(([name]) => damaged.has(name))?.[1] ?? error;
  });
}

async function replaySkippingDamage(
  readContext: ArchiveReadContext,
  cluster: ArchivedHistory,
  asked: RestoreTargetPoint | null,
  damaged: DamageByObjectName,
): Promise<ArchiveReplay> {
  const point = asked ?? { kind: "entry", index: lastKnownCommittedIndex(cluster) };
  for (let all = cluster; ;) {
    const intact = withoutDamagedObjects(all, damaged);
    const span = lastSpanStartingBefore(intact, point);
    const refusal = (): RaftKvError =>
      unrestorableError(readContext.store.location, all, damaged, asked, span);
    if (span === null || !spanCoversRestorePoint(span, point, all)) {
      // List again before reporting a gap. A listing during a merge can miss both the small log objects and the merged
      // one.
      if (all !== cluster || all.gaps.length === 0) throw refusal();
      all = await relistHistory(readContext, all, damaged);
      continue;
    }
    const known = damaged.size;
    const replay = await ArchiveReplay.open(readContext, chooseBaseSnapshot(span, point), damaged);
    const confirming = { readContext, history: all, span, damagedObjects: damaged };
    if (replay !== null) {
      const close = (): Promise<void> => replay[Symbol.asyncDispose]();
      const isThere = await closeOnError({ close }, async () => {
        await verifyLastHashBeforeRestorePoint(confirming, replay, point);
        const hasReached = await replay.replayUpTo(span.logs, point, damaged);
        if (point.kind === "revision" && point.cutsEntry === true)
          replay.throwIfRevisionSkipped(point.revision);
        await verifyLegacyLog(confirming, replay);
        await verifyLineageAcrossGaps(confirming, replay);
        return hasReached;
      });
      if (isThere || (point.kind === "time" && replay.appliedPosition.index === span.last.index))
        return replay;
      await close();
    }
    if (damaged.size === known) throw refusal();
    all = await relistHistory(readContext, all, damaged);
  }
}

/**
 * Lists the archive folder again. An object that seemed to be missing may have been merged into a new object by a
 * running agent.
 */
async function relistHistory(
  { store }: ArchiveReadContext,
  before: ArchivedHistory,
  damaged: DamageByObjectName,
): Promise<ArchivedHistory> {
  const { objects } = await readArchivedHistory(store, before.clusterId, before.branch);
  const names = new Set(objects.map(({ name }) => name));
  const gone = before.objects.filter(({ name }) => damaged.has(name) && !names.has(name));
  return buildArchivedHistory(before.clusterId, [...objects, ...gone], before);
}

/** Returns the error for a point that cannot be restored. `span` is the last restorable range of the log before the point. */
function unrestorableError(
  location: string,
  all: ArchivedHistory,
  damaged: DamageByObjectName,
  point: RestoreTargetPoint | null,
  span: RestorableSpan | null,
): RaftKvError {
  const intact = withoutDamagedObjects(all, damaged);
  const what = `${point === null ? "the latest state" : restorePointText(point)} cannot be restored from ${location}`;
  const gap = all.gaps.find(({ lastRestorableBefore }) => lastRestorableBefore?.index === span?.last.index);
  const causes =
    damaged.size > 0
      ? [...new Set(damaged.values())]
      : gap === undefined
        ? []
        : [missingObjectsText(all.clusterId, gap, all.branch)];
  if (causes.length === 0)
    return new RaftKvError("failedPrecondition", `${what}: ${describeRestorableSpans(intact)}`);
  const next = intact.spans.find(({ first }) => first.index > (span?.last.index ?? 0));
  const ways = [
    span === null
      ? "Nothing before it can be restored"
      : `The last state before it that can be restored is ${archivePositionText(span.last)}: use --at ${restorePointArgument(span.last)}`,
    ...(next === undefined ? [] : [`The next one is ${archivePositionText(next.first)}`]),
  ];
  return new RaftKvError("corruption", `${what}: ${causes.join("; ")}. ${ways.join(". ")}`);
}
