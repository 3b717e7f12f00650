/** Deadlines and timeouts for client calls and waits. */

/** How often `waitUntil` checks its condition. */
const CONDITION_POLL_INTERVAL_MS = 20;

/** The upper limit on any call's timeout. */
const MAX_CALL_TIMEOUT_MS = 60_000;

/** A point in time on the clock of `performance.now()`, in milliseconds. */
export type Deadline = number;

/** The timeout of a call, both as a duration and as a deadline. */
export interface CallTimeLimit {
  readonly timeoutMs: number;
  readonly deadline: Deadline;
}

export function deadlineIn(timeoutMs: number): Deadline {
  return performance.now() + timeoutMs;
}

/** Returns the milliseconds until the deadline, 0 once it has passed. */
export function remainingMs(deadline: Deadline): number {
  return Math.max(0, deadline - performance.now());
}

/**
 * Returns the server-side time limit of a call that starts now, for a caller whose own timeout is `callerMs` (null if
 * none). It is shorter by `marginMs`, so that an error reaches the caller in time: 5,000 ms becomes 4,900 ms, and 10 ms
 * becomes 9 ms.
 */
export function callTimeLimitFromNow(
  callerMs: number | null,
  defaultMs: number,
): CallTimeLimit & { readonly marginMs: number } {
  const marginMs = Math.min(100, (callerMs ?? 0) / 10);
  const timeoutMs = Math.min((callerMs ?? defaultMs) - marginMs, MAX_CALL_TIMEOUT_MS);
  return { timeoutMs, deadline: deadlineIn(timeoutMs), marginMs };
}

/**
 * Polls `condition`, and resolves to whether it became true before the deadline. `condition` is called at least once,
 * even if the deadline has passed. If it rejects, this function rejects with the same error.
 */
export async function waitUntil(deadline: Deadline, condition: () => Promise<boolean>): Promise<boolean> {
  for (;;) {
    if (await condition()) return true;
    if (remainingMs(deadline) === 0) return false;
    await Bun.sleep(Math.min(CONDITION_POLL_INTERVAL_MS, remainingMs(deadline)));
  }
}
