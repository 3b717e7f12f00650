import type { Clock, Timer } from "../../base/clock.ts";
import type { LogIndex } from "../raft/entry.ts";

/** If an entry is not committed after this long, the spares get it too. */
const LATE_COMMIT_MS = 5;
/** How often all followers get an entry although nothing is late. That shows whether a spare has become the faster one. */
const RACE_INTERVAL_MS = 250;

/** Tells a leader when to do without spares (raft/spares.ts), so that all followers race to commit the next entry. */
export class CommitRace {
  readonly #clock: Pick<Clock, "nowMs" | "setTimer">;
  readonly #requestTurn: () => void;
  #indexAwaitingCommit: LogIndex | null = null;
  /** Runs until the entry at `#indexAwaitingCommit` is late. Null during a race. */
  #timer: Timer | null = null;
  #nextRaceAtMs = -Infinity;

  constructor(clock: Pick<Clock, "nowMs" | "setTimer">, requestTurn: () => void) {
    this.#clock = clock;
    this.#requestTurn = requestTurn;
  }

  /** Call it in every turn, with the leader's first uncommitted index, or null. Returns whether a race is on. */
  update(indexAwaitingCommit: LogIndex | null): boolean {
    if (indexAwaitingCommit !== this.#indexAwaitingCommit) {
      this.#indexAwaitingCommit = indexAwaitingCommit;
      this.#timer?.cancel();
      this.#timer = null;
      if (indexAwaitingCommit !== null) this.#startTimerOrRace();
    }
    return indexAwaitingCommit !== null && this.#timer === null;
  }

  #startTimerOrRace(): void {
    const nowMs = this.#clock.nowMs();
    if (nowMs >= this.#nextRaceAtMs) this.#nextRaceAtMs = nowMs + RACE_INTERVAL_MS;
    else this.#timer = this.#clock.setTimer(LATE_COMMIT_MS, this.#onCommitLate);
  }

  readonly #onCommitLate = (): void => {
    this.#timer = null;
    this.#requestTurn();
  };
}
