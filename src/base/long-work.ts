/** Lets long synchronous work report progress while it blocks the event loop and no timer can fire. */

const listeners = new Set<() => void>();

/** Tells the listeners that long synchronous work is making progress. It is cheap enough to call for every key. */
export function reportLongWork(): void {
  for (const listener of listeners) listener();
}

/** Calls `listener` on every `reportLongWork`, until the returned object is disposed. */
export function onLongWork(listener: () => void): Disposable {
  listeners.add(listener);
  return { [Symbol.dispose]: () => void listeners.delete(listener) };
}
