/**
 * Compares a replay with the cluster's state hashes (rule K6). One hash is enough, because a divergence persists, and
 * hashing visits every key.
 */
import { isDamage, RaftKvError } from "../../base/errors.ts";
import { readHash } from "./archive-objects.ts";
import type { HistoryCatalogue, HashObject, Span } from "./catalogue.ts";
import type { ArchivePoint } from "./choice.ts";
import { markText } from "./coverage-text.ts";
import type { DamagedObjects } from "./log-reading.ts";
import { Replay, type ArchiveReading } from "./replay.ts";
import { kinshipOf, sharedIndex } from "./ancestry.ts";
import { twoHistories } from "./forks.ts";

export interface Confirming {
  readonly reading: ArchiveReading;
  readonly history: HistoryCatalogue;
  readonly span: Span;
  readonly damaged: DamagedObjects;
}

/** Advances a new replay to the last hash that is before the point for certain. Rejects with RaftKvError "corruption" if it differs. */
export async function confirmBefore(
  confirming: Confirming,
  replay: Replay,
  point: ArchivePoint,
): Promise<void> {
  const reaching = confirming.span.logs.find(({ index, revision, timeMs }) => {
    if (index <= replay.base.index || point.kind === "entry") return false;
    return point.kind === "time" ? timeMs > point.timeMs : revision === 0 || revision >= point.revision;
  });
  const end = point.kind === "entry" ? point.index : (reaching?.firstIndex ?? Infinity) - 1;
  const hashes = hashesOf(confirming).filter(({ index }) => replay.base.index <= index && index <= end);
  await compareFirst(confirming, replay, hashes.toReversed());
}

/**
 * Verifies a replay of log objects from release 0.3 by running a second replay up to the next hash. They have no
 * running checksum, so they may splice two histories. Rejects with RaftKvError "corruption" on a mismatch.
 */
export async function confirmUntraced(confirming: Confirming, replay: Replay): Promise<void> {
  const { reading, span, damaged } = confirming;
  const [from, to] = [Math.max(replay.confirmedIndex, replay.base.index), replay.mark.index];
  const isUntraced =
    from < to && span.logs.some((log) => log.trace === undefined && log.index > from && log.firstIndex <= to);
  const hashes = hashesOf(confirming).filter(({ index }) => index >= to);
  if (!isUntraced || hashes.length === 0) return;
  await using ahead = await Replay.open({ ...reading, movesSegments: false }, replay.base, damaged);
  if (ahead === null) return;
  // Copy `damaged`, so that damage after the restore point does not affect this restore.
  await compareFirst({ ...confirming, damaged: new Map(damaged) }, ahead, hashes);
  replay.confirmedIndex = Math.max(replay.confirmedIndex, ahead.confirmedIndex);
}

/**
 * Checks that the objects before a gap match the lineage of the state after it, because running checksums stop at a
 * gap. Rejects with RaftKvError "corruption" otherwise.
 */
export async function confirmAcrossGaps(
  { reading, history, damaged }: Confirming,
  replay: Replay,
): Promise<void> {
  const base = history.spans.at(-1)?.bases[0];
  if (base === undefined || history.spans.length === 1) return;
  const isAfter = replay.base.index >= base.index;
  await using later = isAfter
    ? null
    : await Replay.open({ ...reading, movesSegments: false }, base, new Map(damaged));
  const { appliedIndex, lineage } = (later ?? replay).machine;
  const witness = { appliedIndex, waypoints: lineage.waypoints };
  const before = history.objects.filter(({ index }) => index < base.index && index <= appliedIndex);
  const other = before.find((each) => kinshipOf(each, witness) === "foreign");
  if (other !== undefined && replay.mark.index > sharedIndex(history, witness))
    throw new RaftKvError("corruption", `in ${reading.store.location}, ${twoHistories(other, base)}`);
}

function hashesOf({ history, span, damaged }: Confirming): readonly HashObject[] {
  return history.objects
    .filter((each) => each.kind === "hash")
    .filter(({ name, index }) => index <= span.last.index && !damaged.has(name));
}

/** Advances the replay to the first intact hash and compares the two, if the log reaches that hash. */
async function compareFirst(
  { reading: { store }, span, damaged }: Confirming,
  replay: Replay,
  hashes: readonly HashObject[],
): Promise<void> {
  for (const stored of hashes) {
    const hash = await readHash(store, stored).catch((error: unknown) => {
      if (!isDamage(error)) throw error;
      damaged.set(stored.name, error.message);
      return null;
    });
    if (hash === null) continue;
    if (!(await replay.advance(span.logs, { kind: "entry", index: stored.index }, damaged))) return;
    if (replay.hash() !== hash) {
      throw new RaftKvError(
        "corruption",
        `the state that ${store.location} gives for ${markText(replay.mark)} is not the cluster's: its hash differs from ${stored.name}. ` +
          `The log after the base of ${markText(replay.base)} may join two histories. Try an earlier --at`,
      );
    }
    replay.confirmedIndex = stored.index;
    return;
  }
}
