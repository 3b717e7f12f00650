/** Lets long synchronous work report progress while it blocks the event loop and no timer can fire. */

const progressListeners = new Set<() => void>();

/** Tells the listeners that long synchronous work is making progress. It is cheap enough to call for every key. */
export function reportBlockingWorkProgress(): void {
  for (const listener of progressListeners) listener();
}

/** Calls `listener` on every `reportBlockingWorkProgress`, until the returned object is disposed. */
export function onBlockingWorkProgress(listener: () => void): Disposable {
  progressListeners.add(listener);
  return { [Symbol.dispose]: () => void progressListeners.delete(listener) };
}
