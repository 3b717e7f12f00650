/**
 * Decides which objects are old. One clock that is right prevents an early removal: that of the agent, of the storage or of the cluster.
 * On a single machine those are the same clock, so a jump of all three does not count as time that has passed either.
 */
import { CLOCK_TOLERANCE_MS } from "../../engine/kv/history/time-search.ts";
import type { ArchiveObject, HistoryCatalogue } from "../archive/catalogue.ts";

/** So many steps of more than the period are the pauses of a cluster that seldom writes, and not jumps. */
const LONG_STEPS = 4;

/** The time of day, which may be wrong, and a time that never jumps. */
export interface AgentClocks {
  wallMs(): number;
  steadyMs(): number;
}

type TimeOf = (object: ArchiveObject) => number;
type HasAge = (object: ArchiveObject, ageMs: number) => boolean;

export interface AgeVerdicts {
  readonly isOld: (object: ArchiveObject) => boolean;
  readonly isStoredFor: HasAge;
}

export class Ages {
  readonly #clocks: AgentClocks;
  readonly #keepMs: number;
  /** By the steady clock: since when each fact of the last round has held. */
  #since = new Map<string, number>();
  /** How far the time of day that is trusted is ahead of the steady clock. */
  #offsetMs = Infinity;

  constructor(clocks: AgentClocks, keepMs: number) {
    this.#clocks = clocks;
    this.#keepMs = keepMs;
  }

  /** Begins a round. */
  judge(own: HistoryCatalogue, clusters: readonly HistoryCatalogue[], writtenMs: TimeOf): AgeVerdicts {
    const [keepMs, steadyMs, earlier] = [this.#keepMs, this.#clocks.steadyMs(), this.#since];
    this.#since = new Map();
    const heldMs = (fact: string): number => {
      const sinceMs = earlier.get(fact) ?? steadyMs;
      this.#since.set(fact, sinceMs);
      return steadyMs - sinceMs;
    };
    const offsetMs = this.#clocks.wallMs() - steadyMs;
    if (offsetMs <= this.#offsetMs + CLOCK_TOLERANCE_MS || heldMs(`ahead of ${this.#offsetMs}`) >= keepMs)
      this.#offsetMs = offsetMs;
    const wallMs = steadyMs + this.#offsetMs;
    const all = clusters.flatMap(({ objects }) => objects);
    // A full archive has no room for the first object of a new history.
    const witnesses = own.objects.length > 0 ? own.objects : all;

    /** Another machine's time is the latest that the archive shows, and what has passed since this process first saw that. */
    const byClock = (name: string, timeOf: TimeOf): HasAge => {
      // An object from the future is at least as old as this process has known it.
      const future = new Map(
        all
          .filter((each) => timeOf(each) > wallMs + CLOCK_TOLERANCE_MS)
          .map((each) => [each, heldMs(`${each.name} ${timeOf(each)}`)]),
      );
      const latestMs = witnesses.reduce(
        (most, each) => (future.has(each) ? most : Math.max(most, timeOf(each))),
        0,
      );
      const nowMs = Math.min(wallMs, latestMs + heldMs(`${name} at ${latestMs}`));
      return (each, ageMs) => timeOf(each) === 0 || (future.get(each) ?? nowMs - timeOf(each)) >= ageMs;
    };
    const [isStoredFor, isCommittedFor] = [byClock("storage", writtenMs), byClock("cluster", committedMs)];
    const quietMs = heldMs(`${own.clusterId} ends at ${own.objects.at(-1)?.index}`);
    const outlived = new Set(
      clusters.flatMap((each) =>
        outlivedOf(each === own ? own.objects : [...each.objects, ...own.objects], quietMs, keepMs),
      ),
    );
    for (const each of all) if (heldMs(each.name) >= keepMs) outlived.add(each);
    return {
      isStoredFor,
      isOld: (each) => outlived.has(each) && isStoredFor(each, keepMs) && isCommittedFor(each, keepMs),
    };
  }
}

/**
 * Returns the objects after which the later ones show `keepMs` passing. Any step between two may be a jump from before this process
 * began. So steps of more than `keepMs` count as nothing, and so does the longest of the others.
 */
function outlivedOf(
  objects: readonly ArchiveObject[],
  quietMs: number,
  keepMs: number,
): readonly ArchiveObject[] {
  let [ageMs, laterMs, longestMs, longSteps] = [quietMs, 0, 0, 0];
  return objects.toReversed().filter((each) => {
    const timeMs = committedMs(each);
    if (timeMs === 0) return true;
    const stepMs = (laterMs || timeMs) - timeMs;
    if (Math.abs(stepMs) >= keepMs) longSteps += Math.sign(stepMs);
    else [ageMs, longestMs] = [ageMs + stepMs, Math.max(longestMs, stepMs)];
    laterMs = timeMs;
    return ageMs - longestMs >= keepMs || longSteps >= LONG_STEPS;
  });
}

function committedMs(object: ArchiveObject): number {
  return "timeMs" in object ? object.timeMs : 0;
}
