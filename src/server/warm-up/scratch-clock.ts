import type { Clock, Timer } from "../../engine/node/clock.ts";

/** Returns a view of `real` that runs nothing once `end` is aborted. An action that throws aborts `end` instead of ending the process. */
export function scratchClock(real: Clock, end: AbortController): Clock {
  const timers = new Set<Timer>();
  end.signal.addEventListener("abort", () => {
    for (const timer of timers) timer.cancel();
    timers.clear();
  });
  const run = (action: () => void): void => {
    try {
      if (!end.signal.aborted) action();
    } catch (error) {
      end.abort(error);
    }
  };
  return {
    nowMs: real.nowMs,
    setTimer(delayMs, action) {
      if (end.signal.aborted) return { cancel: () => {} };
      const timer = real.setTimer(delayMs, () => {
        timers.delete(timer);
        run(action);
      });
      timers.add(timer);
      return {
        cancel() {
          timers.delete(timer);
          timer.cancel();
        },
      };
    },
    defer: (action) => real.defer(() => run(action)),
  };
}
