/** The state that a `FailoverConnection` keeps between the attempts of one call. Also computes how much time a retry needs. */
import type { LoginManager } from "./login.ts";
import type { TimeBudget } from "./budget.ts";
import type { Endpoint } from "./endpoint.ts";
import type { KvError } from "./errors.ts";
import type { WriteId } from "./write-ids.ts";

/**
 * How much time must be left to retry a rate-limited call: `factor` times the last attempt's duration, clamped to
 * `minMs` and `maxMs`. For example, an attempt of 50 ms is retried only if 1 s is left.
 *
 * The server holds a rate-limited call, and refuses it when a third of the timeout (at most 2 s) is left. With a very
 * short timeout, the refusal can arrive after the deadline, and the client cannot know whether the call took effect.
 */
const OVERLOAD_RETRY_POLICY = { factor: 20, minMs: 200, maxMs: 2500 } as const;

/** The state that all attempts of one write share. */
export interface WriteState {
  id: WriteId | null;
  mayHaveApplied: boolean;
  /** The `retryScope` of the last attempt's endpoint. Only endpoints with the same scope can deduplicate a retry. */
  retryScope: string | undefined;
}

export interface CallState {
  readonly budget: TimeBudget;
  readonly loginManager: LoginManager | null;
  /** The number of attempts and failed dials so far, which determines the backoff. */
  attemptCount: number;
  endpoint: Endpoint | null;
  lastAttemptSentAtMs: number;
  lastError: KvError | null;
  /** The time that must remain before the deadline for another attempt to be sent. */
  minTimeLeftToRetryMs: number;
  /** The addresses that answered this call with an unexpected cluster id. */
  readonly addressesOfOtherClusters: string[];
}

export function timeNeededForOverloadRetryMs(lastAttemptMs: number): number {
  const { factor, minMs, maxMs } = OVERLOAD_RETRY_POLICY;
  return Math.min(maxMs, Math.max(minMs, factor * lastAttemptMs));
}
