import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { capitalizedMessage } from "./format.ts";

export interface PollResult<T> {
  /** The last result; null before the first. */
  readonly value: T | null;
  /** The error message of the last poll, or null if it succeeded. */
  readonly error: string | null;
  /** Polls at once. */
  readonly refresh: () => void;
}

/**
 * Calls `poll` repeatedly, `pauseMs` apart. A function computes each pause from the last result, which is null after an error. A change of `subject`,
 * or of a fixed pause, triggers a poll at once.
 */
export function usePolling<T>(
  poll: () => Promise<T>,
  pauseMs: number | ((last: T | null) => number),
  subject = "",
): PollResult<T> {
  const [state, setState] = useState<Omit<PollResult<T>, "refresh">>({ value: null, error: null });
  const [refreshes, setRefreshes] = useState(0);
  useEffect(() => {
    let isActive = true;
    let timer = 0;
    const run = async (last: T | null): Promise<void> => {
      const next = await poll().then(
        (value) => ({ value, error: null }),
        (error: unknown) => ({ value: last, error: capitalizedMessage(error) }),
      );
      if (!isActive) return;
      setState(next);
      const delayMs =
        typeof pauseMs === "number" ? pauseMs : pauseMs(next.error === null ? next.value : null);
      timer = window.setTimeout(() => void run(next.value), delayMs);
    };
    void run(state.value);
    return () => {
      isActive = false;
      clearTimeout(timer);
    };
  }, [typeof pauseMs === "number" && pauseMs, subject, refreshes]);
  return { ...state, refresh: () => setRefreshes((count) => count + 1) };
}

interface AsyncActionState {
  /** Whether the action is running. Buttons show that with `aria-disabled`, because `disabled` would drop the keyboard focus. */
  readonly isRunning: boolean;
  readonly error: string | null;
  /** Starts `work`, unless earlier work is still running. */
  readonly run: (work: () => Promise<void>) => void;
}

/** Tracks whether a user's action, such as a save, is running or has failed. */
export function useAction(): AsyncActionState {
  const [state, setState] = useState<Omit<AsyncActionState, "run">>({ isRunning: false, error: null });
  const run = (work: () => Promise<void>): void => {
    if (state.isRunning) return;
    setState({ isRunning: true, error: null });
    work().then(
      () => setState({ isRunning: false, error: null }),
      (error: unknown) => setState({ isRunning: false, error: capitalizedMessage(error) }),
    );
  };
  return { ...state, run };
}

/** Renders the component again after each event. */
export function useRerenderOnEvent(target: EventTarget, event: string): void {
  const [, setLast] = useState<Event | null>(null);
  useLayoutEffect(() => {
    target.addEventListener(event, setLast);
    return () => target.removeEventListener(event, setLast);
  }, [target, event]);
}
