/**
 * Decides whether a message to another member may leave while earlier ones have no reply.
 *
 * A message costs as much CPU time as several writes. So between near members, work waits for the last reply, and leaves in one
 * message. Between distant members that wait would double the latency, so messages leave at even intervals:
 *
 *   near      |--request--reply--|--request--reply--|
 *   distant   |-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|-|    at most MESSAGES_PER_ROUND_TRIP
 *
 * A member is near if it has replied quickly a moment ago. One quick reply is enough, because a busy machine delays many.
 *
 * It also decides how large a message may be. No write of a batch is acknowledged before all have arrived, so large batches are only
 * for a link that has just shown that it is wide.
 */
import { WIDE_FACTOR } from "../raft/options.ts";
import type { Clock } from "../../base/clock.ts";

/** A round trip of up to this length is quick. */
const QUICK_MS = 5;
/** How long a member counts as near after a quick reply. */
const NEAR_MS = 500;

/** Between two messages to a near member that nobody waits for. A write takes up to this much longer when another member stalls. */
const REST_MS = 5;

/** A link that carries a large batch in this time counts as wide for as long. */
const WIDE_MS = 250;

const MESSAGES_PER_ROUND_TRIP = 100;
const MIN_INTERVAL_MS = 1;

/** No further message is due while so much is in flight. */
export const MAX_PIPELINED_MESSAGES = 128;
const MAX_PIPELINED_BYTES = 4 * 1024 * 1024;

export class Pipeline {
  readonly #clock: Pick<Clock, "nowMs" | "setTimer">;
  readonly #wake: () => void;
  readonly #quickMs: number;
  #messages = 0;
  #bytes = 0;
  #nearUntilMs = -Infinity;
  #intervalMs = MIN_INTERVAL_MS;
  #sentAtMs = -Infinity;
  #restsUntilMs = -Infinity;
  #hasTimer = false;
  readonly #wideBytes: number;
  /** What was answered since `#countedFromMs`. */
  #countedBytes = 0;
  #countedFromMs = -Infinity;
  #wideUntilMs = -Infinity;

  /** `roundTrips`: how many a reply takes. `batchBytes`: the usual limit of a message. */
  constructor(
    clock: Pick<Clock, "nowMs" | "setTimer">,
    wake: () => void,
    roundTrips = 1,
    batchBytes = Infinity,
  ) {
    this.#wideBytes = WIDE_FACTOR * batchBytes;
    this.#clock = clock;
    this.#wake = wake;
    this.#quickMs = roundTrips * QUICK_MS;
  }

  /** Records a message. Returns the function to call, once, when it has an outcome. */
  sent(bytes = 0): (isAnswered: boolean) => void {
    const sentAtMs = this.#clock.nowMs();
    this.#sentAtMs = sentAtMs;
    if (bytes > 0) this.#restsUntilMs = sentAtMs + REST_MS;
    this.#messages += 1;
    this.#bytes += bytes;
    return (isAnswered) => {
      this.#messages -= 1;
      this.#bytes -= bytes;
      if (!isAnswered) return;
      const nowMs = this.#clock.nowMs();
      this.#count(bytes, sentAtMs, nowMs);
      if (nowMs - sentAtMs <= this.#quickMs) this.#nearUntilMs = nowMs + NEAR_MS;
      this.#intervalMs = Math.max(MIN_INTERVAL_MS, Math.floor((nowMs - sentAtMs) / MESSAGES_PER_ROUND_TRIP));
    };
  }

  /** Whether a message may have WIDE_FACTOR times its usual bytes. */
  get isWide(): boolean {
    return this.#clock.nowMs() < this.#wideUntilMs;
  }

  #count(bytes: number, sentAtMs: number, nowMs: number): void {
    // A slow message may have been on its way all the time.
    if (nowMs - sentAtMs > WIDE_MS) return;
    if (nowMs - this.#countedFromMs > WIDE_MS) [this.#countedBytes, this.#countedFromMs] = [0, nowMs];
    this.#countedBytes += bytes;
    if (this.#countedBytes >= this.#wideBytes) this.#wideUntilMs = nowMs + WIDE_MS;
  }

  /** Returns whether a message should join those in flight now. If it is only too early for that, `wake` follows. */
  isDue(): boolean {
    if (this.#messages === 0) return false;
    if (this.#messages >= MAX_PIPELINED_MESSAGES || this.#bytes >= MAX_PIPELINED_BYTES) return false;
    const nowMs = this.#clock.nowMs();
    if (nowMs < this.#nearUntilMs) return false;
    return !this.#waitsUntil(this.#sentAtMs + this.#intervalMs, nowMs);
  }

  /** Returns whether a near member has had a message with content a moment ago. If so, `wake` follows. */
  isResting(): boolean {
    const nowMs = this.#clock.nowMs();
    return nowMs < this.#nearUntilMs && this.#waitsUntil(this.#restsUntilMs, nowMs);
  }

  #waitsUntil(dueMs: number, nowMs: number): boolean {
    if (nowMs >= dueMs) return false;
    if (!this.#hasTimer) this.#clock.setTimer(dueMs - nowMs, this.#fire);
    this.#hasTimer = true;
    return true;
  }

  readonly #fire = (): void => {
    this.#hasTimer = false;
    this.#wake();
  };
}
