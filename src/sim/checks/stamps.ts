/**
 * Checks stamps, the time and author of each revision. They must match the log on every member, and time may go
 * backwards only after a large clock correction (rules H1 to H3, H5).
 */
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../../engine/kv/store/revision-store.ts";
import type { StoredStamp } from "../../engine/kv/store/stamp-block.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { check } from "./violation.ts";
import { DAY_MS } from "../../base/time.ts";

/** The wall-clock time at which a run begins. Correct clocks stay within a day of it. */
export const START_WALL_TIME_MS = 1_800_000_000_000;
/** The wrong times to which all clocks may jump together: five years ahead, or 1970. */
export const WALL_TIMES_AFTER_CLOCK_JUMP_MS: readonly number[] = [START_WALL_TIME_MS + 1.6e11, 60_000];

export class RevisionStampChecker {
  /**
   * Whether some revisions may lack their time and author. Stamps are stored like values, so they can be lost when a
   * member fails to repair a damaged value.
   */
  mayHaveLostStamps = false;
  hasClockSteppedBack = false;
  readonly #expectedStamps = new Map<Revision, StoredStamp>();
  #latestTimestampMs = 0;
  /** The cluster's timestamp after each command, by log index. */
  readonly #timestampMsByIndex: (number | undefined)[] = [];

  /**
   * Checks a command's timestamp, and records the expected stamp. Must be called in log order. `createdRevision` is the revision
   * that the command created, or null.
   */
  recordCommand(
    index: number,
    command: Command,
    clusterVersion: number,
    createdRevision: Revision | null,
  ): void {
    if (clusterVersion < 3) return;
    const { timeMs = 0, author = "" } = command;
    const isShared = [START_WALL_TIME_MS, ...WALL_TIMES_AFTER_CLOCK_JUMP_MS].some(
      (ms) => Math.abs(timeMs - ms) < DAY_MS,
    );
    check("Stamps", timeMs > 0 && isShared, () => {
      return `an entry has the time ${timeMs}, which most clocks never had`;
    });
    const stepsBack = clusterVersion >= 4 && this.#latestTimestampMs - timeMs > 10_000;
    this.hasClockSteppedBack ||= stepsBack;
    this.#latestTimestampMs = stepsBack ? timeMs : Math.max(this.#latestTimestampMs, timeMs);
    this.#timestampMsByIndex[index] = this.#latestTimestampMs;
    if (createdRevision !== null)
      this.#expectedStamps.set(createdRevision, { timeMs: this.#latestTimestampMs, author });
  }

  latestStampMsAtIndex(index: number): number {
    return this.#timestampMsByIndex.findLast((timeMs, at) => at <= index && timeMs !== undefined) ?? 0;
  }

  /** Returns the expected timestamp of `revision`, or 0 if it has none. */
  revisionTimeMs(revision: Revision): number {
    return this.#expectedStamps.get(revision)?.timeMs ?? 0;
  }

  /** Checks the stamp of the latest revision after server `id` has applied a command. That stamp is always in memory. */
  checkLatestStamp(id: MemberId, store: RevisionStore): void {
    this.#checkRevision(id, store, store.revision);
  }

  /** Checks the stamps in a checkpoint of server `id` against `complete`, a reference store that has discarded nothing. */
  checkCheckpoint(id: MemberId, store: RevisionStore, complete: RevisionStore): void {
    const { compactedRevision, revision, history, stamps } = store;
    const versions = [
      ...store.versionsAt(FULL_KEY_RANGE, revision),
      ...history.versionsInRevisionRange(compactedRevision, revision),
    ];
    for (const at of new Set(versions.flatMap((version) => version?.modRevision ?? []))) {
      const record = stamps.storedStampBlockFor(at);
      if (record === null && !this.mayHaveLostStamps) this.#checkRevision(id, store, at);
      check(
        "Stamps",
        record === null || record.valueChecksum === complete.stamps.storedStampBlockFor(at)?.valueChecksum,
        () => {
          return `server ${id} has saved other stamps around revision ${at} than the log gives`;
        },
      );
    }
  }

  #checkRevision(id: MemberId, store: RevisionStore, revision: Revision): void {
    const [found, expected] = [store.stamps.at(revision), this.#expectedStamps.get(revision)];
    const isSame =
      found?.timeMs === expected?.timeMs && (found?.author.endsWith(expected?.author ?? "") ?? true);
    check("Stamps", isSame, () => {
      return `server ${id} has the stamp ${JSON.stringify(found)} for revision ${revision}, not ${JSON.stringify(expected)}`;
    });
  }
}
