import { linkedAbortController } from "../client-core/budget.ts";

/**
 * Wraps the generator from `start`, so that `return()` and `throw()` first abort its signal. A plain generator queues
 * both behind a pending `next()`, which never settles if the watched key does not change. `closing` also aborts the
 * signal.
 */
export function abortableGenerator<Item>(
  signal: AbortSignal | undefined,
  start: (signal: AbortSignal) => AsyncGenerator<Item>,
  closing?: AbortSignal,
): AsyncGenerator<Item> {
  // An invalid signal is passed on unchanged, so that the generator reports the error at its first `next()`.
  if (signal !== undefined && typeof signal?.addEventListener !== "function") return start(signal);
  const stop = linkedAbortController(signal, closing);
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
  // The wrapper inherits Symbol.asyncIterator from the generator, and Symbol.asyncDispose if the runtime has it.
  return Object.assign(Object.create(inner), methods);
}
