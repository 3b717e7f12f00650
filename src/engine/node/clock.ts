/** The time and the event loop. The simulator has its own. */
export interface Clock {
  /** Returns milliseconds from an arbitrary start. Never goes back. */
  nowMs(): number;
  /** Calls `action` once, after `delayMs` or later. */
  setTimer(delayMs: number, action: () => void): Timer;
  /** Calls `action` in the next turn of the event loop, after everything that is ready now has been read. */
  defer(action: () => void): void;
}

export interface Timer {
  cancel(): void;
}

export function pause(clock: Clock, ms: number): Promise<void> {
  return new Promise((resolve) => {
    clock.setTimer(ms, resolve);
  });
}
