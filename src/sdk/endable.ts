import { following } from "../client-core/budget.ts";

/**
 * Returns the generator of `start`, whose `return()` and `throw()` first abort its signal. A plain generator queues both behind a pending
 * `next()`, which on a quiet key never settles. The signal also follows `closing`.
 */
export function endable<Item>(
  signal: AbortSignal | undefined,
  start: (signal: AbortSignal) => AsyncGenerator<Item>,
  closing?: AbortSignal,
): AsyncGenerator<Item> {
  // The generator refuses an invalid signal when it is first read.
  if (signal !== undefined && typeof signal?.addEventListener !== "function") return start(signal);
  const stop = following(signal, closing);
  const inner = start(stop.signal);
  let isEnded = false;
  const end = (): void => {
    isEnded = true;
    stop.abort();
  };
  const methods: Pick<AsyncGenerator<Item>, "next" | "return" | "throw"> = {
    async next() {
      try {
        const result = await inner.next();
        if (result.done === true) end();
        return result;
      } catch (error) {
        if (isEnded) return { done: true, value: undefined };
        end();
        throw error;
      }
    },
    return(value) {
      end();
      return inner.return(value);
    },
    throw(error) {
      end();
      return inner.throw(error);
    },
  };
  // It inherits Symbol.asyncIterator, and Symbol.asyncDispose where the runtime has it.
  return Object.assign(Object.create(inner), methods);
}
