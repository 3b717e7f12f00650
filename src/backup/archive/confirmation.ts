/**
 * Verifies a replayed state against the state hashes in the archive (K6 in RULES.md). Hashing visits every key, so only
 * one hash is compared. That also detects earlier errors, because a state that has diverged stays different.
 */
import { isCorruptionError, RaftKvError } from "../../base/errors.ts";
import { readStateHash } from "./archive-objects.ts";
import type { ArchivedHistory, StateHashObject, RestorableSpan } from "./catalogue.ts";
import type { RestoreTargetPoint } from "./choice.ts";
import { archivePositionText } from "./coverage-text.ts";
import type { DamageByObjectName } from "./log-reading.ts";
import { ArchiveReplay, type ArchiveReadContext } from "./replay.ts";
import { checkObjectAncestry, lastCommonIndex } from "./ancestry.ts";
import { mixedHistoriesText } from "./forks.ts";

export interface HashCheckContext {
  readonly readContext: ArchiveReadContext;
  readonly history: ArchivedHistory;
  readonly span: RestorableSpan;
  readonly damagedObjects: DamageByObjectName;
}

/**
 * Replays up to the last stored state hash that, judging by object names, cannot be past the restore point. Rejects
 * with RaftKvError "corruption" if the replayed state has a different hash.
 */
export async function verifyLastHashBeforeRestorePoint(
  context: HashCheckContext,
  replay: ArchiveReplay,
  point: RestoreTargetPoint,
): Promise<void> {
  const reaching = context.span.logs.find(({ index, revision, timeMs }) => {
    if (index <= replay.base.index || point.kind === "entry") return false;
    return point.kind === "time" ? timeMs > point.timeMs : revision === 0 || revision >= point.revision;
  });
  const end = point.kind === "entry" ? point.index : (reaching?.firstIndex ?? Infinity) - 1;
  const hashes = usableHashObjects(context).filter(({ index }) => replay.base.index <= index && index <= end);
  await checkReplayAgainstFirstIntactHash(context, replay, hashes.toReversed());
}

/**
 * Verifies a replay that used log objects from release 0.3. Those objects have no running checksum, so entries of two
 * diverged logs could be mixed unnoticed. To detect that, a second replay continues past the restore point to the next
 * stored state hash. Rejects with RaftKvError "corruption" if the hash differs.
 */
export async function verifyLegacyLog(context: HashCheckContext, replay: ArchiveReplay): Promise<void> {
  const { readContext, span, damagedObjects } = context;
  const [from, to] = [
    Math.max(replay.lastIndexVerifiedByHash, replay.base.index),
    replay.appliedPosition.index,
  ];
  const isUntraced =
    from < to && span.logs.some((log) => log.trace === undefined && log.index > from && log.firstIndex <= to);
  const hashes = usableHashObjects(context).filter(({ index }) => index >= to);
  if (!isUntraced || hashes.length === 0) return;
  await using ahead = await ArchiveReplay.open(
    { ...readContext, writesMovableSegmentFiles: false },
    replay.base,
    damagedObjects,
  );
  if (ahead === null) return;
  // `ahead` replays past the restore point to reach a hash. Damage beyond the restore point must not affect this
  // restore, so `ahead` gets its own copy of `damagedObjects`.
  await checkReplayAgainstFirstIntactHash(
    { ...context, damagedObjects: new Map(damagedObjects) },
    ahead,
    hashes,
  );
  replay.lastIndexVerifiedByHash = Math.max(replay.lastIndexVerifiedByHash, ahead.lastIndexVerifiedByHash);
}

/**
 * Checks that the objects before and after a gap in the archive come from the same log. Running checksums cannot be
 * followed across a gap, so this compares lineage samples. Rejects with RaftKvError "corruption" on a mismatch.
 */
export async function verifyLineageAcrossGaps(
  { readContext, history, damagedObjects }: HashCheckContext,
  replay: ArchiveReplay,
): Promise<void> {
  const base = history.spans.at(-1)?.bases[0];
  if (base === undefined || history.spans.length === 1) return;
  const isAfter = replay.base.index >= base.index;
  await using later = isAfter
    ? null
    : await ArchiveReplay.open(
        { ...readContext, writesMovableSegmentFiles: false },
        base,
        new Map(damagedObjects),
      );
  const { appliedIndex, lineage } = (later ?? replay).stateMachine;
  const witness = { appliedIndex, waypoints: lineage.samples };
  const before = history.objects.filter(({ index }) => index < base.index && index <= appliedIndex);
  const other = before.find((each) => checkObjectAncestry(each, witness) === "foreign");
  if (other !== undefined && replay.appliedPosition.index > lastCommonIndex(history, witness))
    throw new RaftKvError(
      "corruption",
      `in ${readContext.store.location}, ${mixedHistoriesText(other, base)}`,
    );
}

function usableHashObjects({ history, span, damagedObjects }: HashCheckContext): readonly StateHashObject[] {
  return history.objects
    .filter((each) => each.kind === "hash")
    .filter(({ name, index }) => index <= span.last.index && !damagedObjects.has(name));
}

/**
 * Takes the first intact hash in `hashes`, and replays the log up to that hash's index. The replayed state must have
 * the same hash. Nothing is checked if the log does not reach that index.
 */
async function checkReplayAgainstFirstIntactHash(
  { readContext: { store }, span, damagedObjects }: HashCheckContext,
  replay: ArchiveReplay,
  hashes: readonly StateHashObject[],
): Promise<void> {
  for (const stored of hashes) {
    const hash = await readStateHash(store, stored).catch((error: unknown) => {
      if (!isCorruptionError(error)) throw error;
      damagedObjects.set(stored.name, error.message);
      return null;
    });
    if (hash === null) continue;
    if (!(await replay.replayUpTo(span.logs, { kind: "entry", index: stored.index }, damagedObjects))) return;
    if (replay.computeStateHash() !== hash) {
      throw new RaftKvError(
        "corruption",
        `the state that ${store.location} gives for ${archivePositionText(replay.appliedPosition)} is not the cluster's: its hash differs from ${stored.name}. ` +
          `The log after the base of ${archivePositionText(replay.base)} may join two histories. Try an earlier --at`,
      );
    }
    replay.lastIndexVerifiedByHash = stored.index;
    return;
  }
}
