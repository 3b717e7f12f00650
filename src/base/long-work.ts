/** Lets code that runs for long without returning to the event loop show that it advances. No timer fires meanwhile. */

const listeners = new Set<() => void>();

/** Cheap enough to be called for every key. */
export function reportLongWork(): void {
  for (const listener of listeners) listener();
}

/** Calls `listener` at each report, until the result is disposed of. */
export function onLongWork(listener: () => void): Disposable {
  listeners.add(listener);
  return { [Symbol.dispose]: () => void listeners.delete(listener) };
}
