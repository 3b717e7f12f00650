/**
 * Detects when the agent's watch has fallen behind and must be cancelled. etcd decodes the whole backlog of such a
 * watch again and again, under a lock that blocks writes.
 */
import type { Revision } from "../../engine/kv/key-version.ts";
import type { Clock } from "../../base/clock.ts";
import type { SourcePosition } from "../../net/wire/wire.ts";
import { byteLengthOfChanges, type RevisionChanges } from "./changes.ts";
import { estimateBacklogBytes } from "./position.ts";

/**
 * After a poll finds the source at revision R, the watch has this long to get within `maxBacklogBytes` of R. If the
 * watch is still further behind, the agent ends it.
 */
const WATCH_CATCH_UP_TIMEOUT_MS = 1000;
/**
 * If a timer is late by more than this, assume that the agent's process was suspended. The agent cannot know how far
 * its watch of the source has fallen behind in that time.
 */
const MAX_TIMER_LATENESS_MS = 2000;
/** `meanRevisionBytes` is averaged over about this many recent revisions. */
const MOVING_AVERAGE_WINDOW_REVISIONS = 64;

export class WatchLagMonitor {
  /** The moving average of the size of a revision. */
  meanRevisionBytes = 0;
  readonly #clock: Clock;
  readonly #maxBacklogBytes: number;
  #revisionWatchMustHaveReached: Revision = 0;
  #timerOverdueAtMs = Infinity;

  constructor(clock: Clock, maxBacklogBytes: number) {
    this.#clock = clock;
    this.#maxBacklogBytes = maxBacklogBytes;
  }

  /**
   * Polls the source's revision and database size by calling `position`. From each result, computes the revision that
   * the watch must reach within `WATCH_CATCH_UP_TIMEOUT_MS`. Ends only when `position` or `pause` rejects.
   */
  async run(position: () => Promise<SourcePosition>, pause: (ms: number) => Promise<void>): Promise<never> {
    for (let former: SourcePosition | null = null; ;) {
      const now = await position();
      former ??= now;
      const added = Math.max(1, now.revision - former.revision);
      const bytesEach = estimateBacklogBytes(former, now, added, this.meanRevisionBytes) / added;
      const due = Math.max(
        this.#revisionWatchMustHaveReached,
        now.revision - this.#maxBacklogBytes / bytesEach,
      );
      if (this.#wasProcessSuspended()) this.#revisionWatchMustHaveReached = due;
      this.#timerOverdueAtMs = this.#clock.nowMs() + WATCH_CATCH_UP_TIMEOUT_MS + MAX_TIMER_LATENESS_MS;
      await pause(WATCH_CATCH_UP_TIMEOUT_MS);
      this.#revisionWatchMustHaveReached = due;
      if (!this.#wasProcessSuspended()) this.#timerOverdueAtMs = Infinity;
      former = now;
    }
  }

  /** Counts a revision that has arrived. Returns why the watch must end; null if it may go on. */
  recordRevisionAndGetStopReason(changes: RevisionChanges): string | null {
    this.meanRevisionBytes +=
      (byteLengthOfChanges(changes) - this.meanRevisionBytes) / MOVING_AVERAGE_WINDOW_REVISIONS;
    if (this.#wasProcessSuspended()) return "its watch was not read while this process stood still";
    return changes.revision < this.#revisionWatchMustHaveReached
      ? "it writes faster than its changes arrive here"
      : null;
  }

  #wasProcessSuspended(): boolean {
    return this.#clock.nowMs() > this.#timerOverdueAtMs;
  }
}
