import type { LogIndex } from "./entry.ts";

/**
 * Measures how far a follower lags behind (dissertation §4.2.1). In each round it receives everything that the log held
 * when the round began; the next round begins at once. A follower whose last round took less than an election timeout
 * can become a voter: waiting for it would delay a commit no longer than an election does.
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
  advance(matchIndex: LogIndex, lastIndex: LogIndex, nowTick: number): void {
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
