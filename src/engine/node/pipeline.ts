/**
 * Decides whether a message to another member may leave while earlier ones have no reply.
 *
 * A message costs as much CPU time as several writes. So on a low-latency ("near") link, work is batched until the
 * previous reply arrives. Between distant members that wait would double the latency, so messages leave at even
 * intervals:
 *
 *   near      |--request--reply--|--request--reply--|
 *   distant   |-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|    at most MESSAGES_PER_ROUND_TRIP
 *
 * A member is near if it has replied quickly a moment ago. One quick reply is enough, because a busy machine delays many.
 *
 * It also decides how large a message may be. No write of a batch is acknowledged before all have arrived, so large batches are only
 * for a link that has just shown high bandwidth.
 */
import { LARGE_BATCH_FACTOR } from "../raft/options.ts";
import type { Clock } from "../../base/clock.ts";

/** A peer counts as near if a round trip takes at most this long. Messages to near peers are batched instead of pipelined. */
const LOW_LATENCY_RTT_MS = 5;
/** How long a peer counts as near (low latency) after one quick reply. */
const LOW_LATENCY_TTL_MS = 500;

/**
 * The minimum interval between appends to a low-latency follower that is not needed for the quorum. If a needed
 * follower stalls, commits are delayed by up to this time.
 */
const LAZY_APPEND_INTERVAL_MS = 5;

/** A link that delivers a large batch within this time counts as high-bandwidth for the same duration. */
const BANDWIDTH_WINDOW_MS = 250;

const MESSAGES_PER_ROUND_TRIP = 100;
const MIN_INTERVAL_MS = 1;

/** Limits on the messages and bytes in flight to one peer. */
export const MAX_PIPELINED_MESSAGES = 128;
const MAX_PIPELINED_BYTES = 4 * 1024 * 1024;

export class Pipeline {
  readonly #clock: Pick<Clock, "nowMs" | "setTimer">;
  readonly #wake: () => void;
  readonly #lowLatencyThresholdMs: number;
  #messagesInFlight = 0;
  #bytesInFlight = 0;
  #lowLatencyUntilMs = -Infinity;
  #intervalMs = MIN_INTERVAL_MS;
  #sentAtMs = -Infinity;
  #throttledUntilMs = -Infinity;
  #hasTimer = false;
  readonly #largeBatchBytes: number;
  /** The bytes acknowledged since `#windowStartMs`. */
  #ackedBytesInWindow = 0;
  #windowStartMs = -Infinity;
  #highBandwidthUntilMs = -Infinity;

  /** `roundTrips` is the number of round trips that a reply needs. `batchBytes` is the normal message size limit. */
  constructor(
    clock: Pick<Clock, "nowMs" | "setTimer">,
    wake: () => void,
    roundTrips = 1,
    batchBytes = Infinity,
  ) {
    this.#largeBatchBytes = LARGE_BATCH_FACTOR * batchBytes;
    this.#clock = clock;
    this.#wake = wake;
    this.#lowLatencyThresholdMs = roundTrips * LOW_LATENCY_RTT_MS;
  }

  /** Records a message. Returns the function to call, once, when it has an outcome. */
  recordSend(bytes = 0): (isAnswered: boolean) => void {
    const sentAtMs = this.#clock.nowMs();
    this.#sentAtMs = sentAtMs;
    if (bytes > 0) this.#throttledUntilMs = sentAtMs + LAZY_APPEND_INTERVAL_MS;
    this.#messagesInFlight += 1;
    this.#bytesInFlight += bytes;
    return (isAnswered) => {
      this.#messagesInFlight -= 1;
      this.#bytesInFlight -= bytes;
      if (!isAnswered) return;
      const nowMs = this.#clock.nowMs();
      this.#measureBandwidth(bytes, sentAtMs, nowMs);
      if (nowMs - sentAtMs <= this.#lowLatencyThresholdMs)
        this.#lowLatencyUntilMs = nowMs + LOW_LATENCY_TTL_MS;
      this.#intervalMs = Math.max(MIN_INTERVAL_MS, Math.floor((nowMs - sentAtMs) / MESSAGES_PER_ROUND_TRIP));
    };
  }

  /** Whether a message may have LARGE_BATCH_FACTOR times its usual bytes. */
  get hasHighBandwidth(): boolean {
    return this.#clock.nowMs() < this.#highBandwidthUntilMs;
  }

  #measureBandwidth(bytes: number, sentAtMs: number, nowMs: number): void {
    // A message that took longer than the measuring window is no evidence of high bandwidth.
    if (nowMs - sentAtMs > BANDWIDTH_WINDOW_MS) return;
    if (nowMs - this.#windowStartMs > BANDWIDTH_WINDOW_MS)
      [this.#ackedBytesInWindow, this.#windowStartMs] = [0, nowMs];
    this.#ackedBytesInWindow += bytes;
    if (this.#ackedBytesInWindow >= this.#largeBatchBytes)
      this.#highBandwidthUntilMs = nowMs + BANDWIDTH_WINDOW_MS;
  }

  /** Returns whether to pipeline another message now. If it is merely too early, schedules a call of `wake`. */
  canPipelineNow(): boolean {
    if (this.#messagesInFlight === 0) return false;
    if (this.#messagesInFlight >= MAX_PIPELINED_MESSAGES || this.#bytesInFlight >= MAX_PIPELINED_BYTES)
      return false;
    const nowMs = this.#clock.nowMs();
    if (nowMs < this.#lowLatencyUntilMs) return false;
    return !this.#scheduleWakeIfEarly(this.#sentAtMs + this.#intervalMs, nowMs);
  }

  /**
   * Returns whether to delay a message that no commit depends on, because this low-latency peer was sent data very
   * recently. If so, schedules a call of `wake`.
   */
  isThrottled(): boolean {
    const nowMs = this.#clock.nowMs();
    return nowMs < this.#lowLatencyUntilMs && this.#scheduleWakeIfEarly(this.#throttledUntilMs, nowMs);
  }

  #scheduleWakeIfEarly(dueMs: number, nowMs: number): boolean {
    if (nowMs >= dueMs) return false;
    if (!this.#hasTimer) this.#clock.setTimer(dueMs - nowMs, this.#onTimer);
    this.#hasTimer = true;
    return true;
  }

  readonly #onTimer = (): void => {
    this.#hasTimer = false;
    this.#wake();
  };
}
