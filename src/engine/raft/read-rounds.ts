import type { ReadId, ReadIndexOutcome } from "./batch.ts";
import type { LogIndex } from "./entry.ts";
import type { Progress } from "./progress.ts";

interface PendingRead {
  readonly readId: ReadId;
  readonly readIndex: LogIndex;
  /** The first heartbeat round that begins after the read arrived. A majority must acknowledge this round or a later one. */
  readonly requiredHeartbeatRound: number;
}

/**
 * A leader's read rounds, and the reads that wait for them. In a round the leader asks a majority whether it still
 * leads. Rounds are numbered, and every AppendEntries carries the latest number. A read waits for a round that began
 * after the read arrived: a reply to an earlier request could be older than the read. All reads that wait when a
 * round begins share it.
 */
export class ReadIndexRounds {
  /** The number of the latest heartbeat round that has begun. */
  latestRound = 0;
  /** The waiting reads, in ascending order of their round. */
  #pending: PendingRead[] = [];
  #heartbeatAckCount = 0;

  add(read: ReadId, readIndex: LogIndex): void {
    this.#pending.push({ readId: read, readIndex, requiredHeartbeatRound: this.latestRound + 1 });
  }

  /** Whether reads have arrived since the last heartbeat round began, and so need another one. */
  get needsNewRound(): boolean {
    const last = this.#pending.at(-1);
    return last !== undefined && last.requiredHeartbeatRound > this.latestRound;
  }

  /** Whether reads wait for replies to heartbeats that were already sent. */
  get isAwaitingReplies(): boolean {
    const [first] = this.#pending;
    return first !== undefined && first.requiredHeartbeatRound <= this.latestRound;
  }

  beginRound(): void {
    this.latestRound += 1;
  }

  /** Records that a follower replied to a request that carried `round`. */
  recordReply(progress: Progress, round: number): void {
    if (round <= progress.ackedHeartbeatRound) return;
    this.#heartbeatAckCount += 1;
    progress.ackedHeartbeatRound = round;
    progress.rankByHeartbeatAckTime = this.#heartbeatAckCount;
  }

  /**
   * Removes and returns the reads that wait for `round` or an earlier round. Call it once a majority has acknowledged
   * `round`.
   */
  confirm(round: number): readonly ReadIndexOutcome[] {
    const firstLeft = this.#pending.findIndex((pending) => pending.requiredHeartbeatRound > round);
    const done = this.#pending.splice(0, firstLeft < 0 ? this.#pending.length : firstLeft);
    return done.map(({ readId, readIndex }) => ({ readId, readIndex }));
  }

  /** Removes and returns all reads. Leadership is lost, so none of them can be confirmed. */
  abandon(): readonly ReadIndexOutcome[] {
    return this.#pending.splice(0).map(({ readId }) => ({ readId, readIndex: null }));
  }
}
