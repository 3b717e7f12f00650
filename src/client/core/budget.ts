/**
 * Time budgets, which combine a call's deadline and its abort signal. Every wait in this file ends when the deadline
 * passes or the signal aborts.
 */
import { KvError, hasCode, invalidArgument } from "./errors.ts";
import { ROUND_TRIPS_PER_NESTED_CALL } from "../../net/grpc/client/round-trips.ts";
import { MAX_TIMER_MS } from "../../base/time.ts";

export interface CallOptions {
  readonly timeoutMs?: number | undefined;
  readonly signal?: AbortSignal | undefined;
}

export interface TimeBudget {
  /** When the call times out, on the clock of `performance.now()`. */
  readonly deadline: number;
  readonly signal?: AbortSignal | undefined;
}

export function newTimeBudget({ timeoutMs, signal }: CallOptions, defaultMs: number): TimeBudget {
  const ms = timeoutMs ?? defaultMs;
  if (typeof ms !== "number" || !(ms > 0))
    throw invalidArgument(`timeoutMs must be a number above 0, not ${ms}`);
  if (signal !== undefined && typeof signal?.addEventListener !== "function")
    throw invalidArgument("signal must be an AbortSignal, such as the `signal` of an AbortController");
  return { deadline: performance.now() + ms, signal };
}

/** Returns a copy of a budget that grows if `link` turns out to be long. It is for a timeout that no user has chosen. */
export function elasticTimeBudget(
  { deadline, signal }: TimeBudget,
  link: { readonly roundTripMs: number },
): TimeBudget {
  const beganAtMs = performance.now();
  return {
    get deadline(): number {
      return Math.max(deadline, beganAtMs + ROUND_TRIPS_PER_NESTED_CALL * link.roundTripMs);
    },
    signal,
  };
}

export function timeLeftMs({ deadline }: TimeBudget): number {
  return Math.min(MAX_TIMER_MS, Math.max(0, deadline - performance.now()));
}

/**
 * Returns the error for an aborted call. Most abort reasons are wrapped in an error with the code "aborted". Without
 * the wrapping, a reason with the retryable code "unavailable" would keep retry loops running forever.
 */
export function abortError({ reason }: AbortSignal): KvError {
  return hasCode(reason, "lockLost", "leaseExpired", "closed")
    ? reason
    : new KvError("aborted", "the call was aborted", { cause: reason });
}

const abortListenersBySignal = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Calls `listener` when the signal aborts, and returns a function that unsubscribes. Each signal gets only one event
 * listener, because Node.js warns of more than ten.
 */
export function subscribeToAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (signal?.aborted === true) listener();
  if (signal === undefined || signal.aborted) return () => {};
  const all = abortListenersBySignal.get(signal) ?? new Set();
  if (!abortListenersBySignal.has(signal))
    signal.addEventListener("abort", () => all.forEach((each) => each()));
  abortListenersBySignal.set(signal, all.add(listener));
  return () => void all.delete(listener);
}

/**
 * Returns a controller that aborts when any of `signals` does. The caller must abort the controller after use, which
 * unsubscribes it from `signals`.
 */
export function linkedAbortController(...signals: readonly (AbortSignal | undefined)[]): AbortController {
  const controller = new AbortController();
  for (const signal of signals)
    subscribeToAbort(
      controller.signal,
      subscribeToAbort(signal, () => controller.abort(signal?.reason)),
    );
  return controller;
}

/** Settles as `work` does, or resolves to undefined if the budget's deadline passes or its signal aborts first. */
export function raceAgainstDeadline<Result>(
  work: Promise<Result>,
  budget: TimeBudget,
): Promise<Result | undefined> {
  let [timer, forget]: [ReturnType<typeof setTimeout>?, (() => void)?] = [];
  return new Promise<Result | undefined>((resolve, reject) => {
    timer = setTimeout(() => resolve(undefined), Math.ceil(timeLeftMs(budget)));
    forget = subscribeToAbort(budget.signal, () => resolve(undefined));
    work.then(resolve, reject);
  }).finally(() => {
    clearTimeout(timer);
    forget?.();
  });
}

/** Resolves after `ms`, or earlier if the deadline passes or the signal aborts. */
export async function sleep(ms: number, { deadline = Infinity, signal }: Partial<TimeBudget>): Promise<void> {
  await raceAgainstDeadline(new Promise(() => {}), {
    deadline: Math.min(deadline, performance.now() + ms),
    signal,
  });
}
