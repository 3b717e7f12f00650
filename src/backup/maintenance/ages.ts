/**
 * Decides which archive objects are past the retention period. An object must be old by three clocks: the backup
 * agent's, the storage's and the cluster's. A correct clock at the storage or in the cluster therefore prevents an
 * early deletion.
 *
 * On a single machine all three can jump together, so ages are also checked against the monotonic clock. For example,
 * with --keep 7d, an object that is one day old stays even if the wall clock jumps 30 days ahead.
 */
import { CLOCK_SKEW_TOLERANCE_MS } from "../../engine/kv/history/time-search.ts";
import type { ArchiveObject, ArchivedHistory } from "../archive/catalogue.ts";

/**
 * A gap of a retention period or more between the timestamps of consecutive objects may be a clock jump, so it does not
 * count towards an object's age. But if there are this many gaps after an object, the cluster is assumed to write
 * rarely, and the object counts as past retention.
 */
const MIN_TIME_JUMPS_TO_ASSUME_IDLE = 4;

/** The wall clock, which may be wrong, and a monotonic clock. */
export interface AgentClocks {
  wallMs(): number;
  monotonicMs(): number;
}

type TimestampGetter = (object: ArchiveObject) => number;
type IsObjectAgeAtLeast = (object: ArchiveObject, ageMs: number) => boolean;

export interface AgePredicates {
  readonly isPastRetention: (object: ArchiveObject) => boolean;
  readonly hasBeenStoredAtLeastMs: IsObjectAgeAtLeast;
}

export class RetentionChecker {
  readonly #clocks: AgentClocks;
  readonly #retentionMs: number;
  /**
   * The monotonic time at which the agent first observed each fact, such as "this cluster's log ends at index 100". It
   * tells how long the fact has been true. Only facts that still held in the last maintenance round are kept.
   */
  #firstSeenAtMsByObservation = new Map<string, number>();
  /**
   * Ages are judged by the monotonic clock plus this offset. The sum normally equals the wall clock. A forward jump
   * of the wall clock is ignored until it has lasted for a whole retention period.
   */
  #monotonicToWallOffsetMs = Infinity;

  constructor(clocks: AgentClocks, keepMs: number) {
    this.#clocks = clocks;
    this.#retentionMs = keepMs;
  }

  /** Returns the functions that tell whether an object is old enough to delete. They are valid for one maintenance round. */
  beginMaintenanceRound(
    own: ArchivedHistory,
    clusters: readonly ArchivedHistory[],
    writtenMs: TimestampGetter,
  ): AgePredicates {
    const [keepMs, steadyMs, earlier] = [
      this.#retentionMs,
      this.#clocks.monotonicMs(),
      this.#firstSeenAtMsByObservation,
    ];
    this.#firstSeenAtMsByObservation = new Map();
    const heldMs = (fact: string): number => {
      const sinceMs = earlier.get(fact) ?? steadyMs;
      this.#firstSeenAtMsByObservation.set(fact, sinceMs);
      return steadyMs - sinceMs;
    };
    const offsetMs = this.#clocks.wallMs() - steadyMs;
    if (
      offsetMs <= this.#monotonicToWallOffsetMs + CLOCK_SKEW_TOLERANCE_MS ||
      heldMs(`ahead of ${this.#monotonicToWallOffsetMs}`) >= keepMs
    )
      this.#monotonicToWallOffsetMs = offsetMs;
    const wallMs = steadyMs + this.#monotonicToWallOffsetMs;
    const all = clusters.flatMap(({ objects }) => objects);
    // The objects from whose timestamps the current time is estimated: normally those in the agent's own folder. That
    // folder can still be empty if the archive's disk is full. In that case, use the objects of the other folders.
    const witnesses = own.objects.length > 0 ? own.objects : all;

    /**
     * Returns a function that tells whether an object has reached a given age. `timeOf` returns an object's upload time
     * (by the storage's clock) or its commit time (by the cluster's clock).
     *
     * The current time on that clock is an estimate. If the newest timestamp in `witnesses` is 12:00, and the agent
     * first saw it 5 minutes ago, the estimate is 12:05. It is capped at the agent's own time, `wallMs`.
     */
    const byClock = (name: string, timeOf: TimestampGetter): IsObjectAgeAtLeast => {
      // For an object with a timestamp in the future, count the age from when this process first saw it.
      const future = new Map(
        all
          .filter((each) => timeOf(each) > wallMs + CLOCK_SKEW_TOLERANCE_MS)
          .map((each) => [each, heldMs(`${each.name} ${timeOf(each)}`)]),
      );
      const latestMs = witnesses.reduce(
        (most, each) => (future.has(each) ? most : Math.max(most, timeOf(each))),
        0,
      );
      const nowMs = Math.min(wallMs, latestMs + heldMs(`${name} at ${latestMs}`));
      return (each, ageMs) => timeOf(each) === 0 || (future.get(each) ?? nowMs - timeOf(each)) >= ageMs;
    };
    const [isStoredFor, isCommittedFor] = [byClock("storage", writtenMs), byClock("cluster", commitTimeMs)];
    const quietMs = heldMs(`${own.clusterId} ends at ${own.objects.at(-1)?.index}`);
    const outlived = new Set(
      clusters.flatMap((each) =>
        objectsPastRetention(each === own ? own.objects : [...each.objects, ...own.objects], quietMs, keepMs),
      ),
    );
    for (const each of all) if (heldMs(each.name) >= keepMs) outlived.add(each);
    return {
      hasBeenStoredAtLeastMs: isStoredFor,
      isPastRetention: (each) =>
        outlived.has(each) && isStoredFor(each, keepMs) && isCommittedFor(each, keepMs),
    };
  }
}

/**
 * Returns the objects that are at least `keepMs` old. An object's age is the sum of:
 *
 * - the time gaps between consecutive objects, from that object to the newest;
 * - `quietMs`, which is how long the agent has seen no newer entry in its folder.
 *
 * A clock jump must not age an object, so the sum omits all gaps of `keepMs` or more. A jump can also be shorter, so it
 * omits the longest remaining gap too. If `keepMs` is 7 days, gaps of 1, 2, 3 and 30 days count as 1 + 2 days.
 *
 * An object is also returned if it is followed by MIN_TIME_JUMPS_TO_ASSUME_IDLE gaps of `keepMs` or more. Each
 * backward jump of `keepMs` or more cancels one of those gaps.
 */
function objectsPastRetention(
  objects: readonly ArchiveObject[],
  quietMs: number,
  keepMs: number,
): readonly ArchiveObject[] {
  let [ageMs, laterMs, longestMs, longSteps] = [quietMs, 0, 0, 0];
  return objects.toReversed().filter((each) => {
    const timeMs = commitTimeMs(each);
    if (timeMs === 0) return true;
    const stepMs = (laterMs || timeMs) - timeMs;
    if (Math.abs(stepMs) >= keepMs) longSteps += Math.sign(stepMs);
    else [ageMs, longestMs] = [ageMs + stepMs, Math.max(longestMs, stepMs)];
    laterMs = timeMs;
    return ageMs - longestMs >= keepMs || longSteps >= MIN_TIME_JUMPS_TO_ASSUME_IDLE;
  });
}

function commitTimeMs(object: ArchiveObject): number {
  return "timeMs" in object ? object.timeMs : 0;
}
