import type { LogIndex } from "./entry.ts";

/**
 * Measures how far a follower lags behind, by timing rounds of replication (dissertation §4.2.1). A round ends when the
 * follower has every entry that the leader had at the round's start. The next round begins at once.
 *
 * A follower can become a voter if its last round took less than an election timeout. Waiting for such a follower
 * delays a commit no longer than an election would.
 */
export class CatchUpTracker {
  #roundEndIndex: LogIndex;
  #roundStartTick: number;
  #lastRoundTicks = Infinity;

  /** Begins the first round, which ends when the follower holds the log up to `goal`. */
  constructor(goal: LogIndex, nowTick: number) {
    this.#roundEndIndex = goal;
    this.#roundStartTick = nowTick;
  }

  /** Records that the follower holds the log up to `matchIndex`. The leader's log now ends at `lastIndex`. */
  recordMatchIndex(matchIndex: LogIndex, lastIndex: LogIndex, nowTick: number): void {
    if (matchIndex < this.#roundEndIndex) return;
    this.#lastRoundTicks = nowTick - this.#roundStartTick;
    this.#roundEndIndex = lastIndex;
    this.#roundStartTick = nowTick;
  }

  /** Returns whether both the previous catch-up round and the current one, so far, have taken less than `maxTicks`. */
  areRoundsShorterThan(maxTicks: number, nowTick: number): boolean {
    return Math.max(this.#lastRoundTicks, nowTick - this.#roundStartTick) < maxTicks;
  }
}
