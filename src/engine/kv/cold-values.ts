/**
 * Lets a reader of many values wait for the disk without blocking the member's thread (rule E14). A value is **cold** if it
 * is not in the page cache.
 *
 *   1. The reader runs its read through `NonBlockingReads`. A cold value makes that throw ColdValueError.
 *   2. The reader calls the error's `startFetch`, which loads the bytes into the page cache in another thread.
 *   3. The reader repeats its read, which may now block for these bytes.
 *
 * No value comes from the fetch itself. So step 3 finds a value that garbage collection has moved, and reports damage as
 * any read does. A reader may also skip step 2, as the state machine does.
 *
 * Where the system tells what is cached, a reader of many values does not block the member at all, and all such readers
 * together occupy one thread of the pool (rule E14).
 */
import { asRepairableDamageOrRethrow, type DamagedValueError } from "./damaged-values.ts";

/** How many of a reader's next values are requested from the disk together with a cold one. */
export const VALUES_TO_FETCH_AHEAD = 8;

/** Bytes of a values file. */
export interface FileRange {
  /** Identifies the file. */
  readonly file: object;
  readonly offset: number;
  readonly length: number;
}

/** Loads a cold range into the page cache. See `ColdValueError`. */
export type RangeFetcher = (isWanted: () => boolean, fetchAhead: () => void, onFetched: () => void) => void;

function doNothing(): void {}

export class ColdValueError extends Error {
  readonly range: FileRange;
  #fetchAhead: () => void = doNothing;
  readonly #fetcher: RangeFetcher;

  constructor(range: FileRange, fetcher: RangeFetcher) {
    super("a value is not in the page cache");
    this.range = range;
    this.#fetcher = fetcher;
  }

  /** Has `fetchAhead` called when the fetch begins. It requests the reader's next values, so that the disk reads them in parallel. */
  withFetchAhead(fetchAhead: () => void): this {
    this.#fetchAhead = fetchAhead;
    return this;
  }

  /** Calls `onFetched` later, when the read should be repeated. Skips the disk if `isWanted` is false at its turn. */
  startFetch(isWanted: () => boolean, onFetched: () => void): void {
    this.#fetcher(isWanted, this.#fetchAhead, onFetched);
  }
}

/** The ranges that were fetched for the running `NonBlockingReads.run`, or null outside of that call. */
let rangesFetchedForRunningRead: readonly FileRange[] | null = null;

/** Returns whether a read of these bytes may wait for the disk. Otherwise it must throw ColdValueError if they are cold. */
export function mayBlockOn(file: object, offset: number, length: number): boolean {
  if (rangesFetchedForRunningRead === null) return true;
  for (const range of rangesFetchedForRunningRead)
    if (range.file === file && range.offset <= offset && offset + length <= range.offset + range.length)
      return true;
  return false;
}

/** Returns whether the running read is being repeated after a fetch. */
export function isReadRepeated(): boolean {
  return rangesFetchedForRunningRead !== null && rangesFetchedForRunningRead.length > 0;
}

/** The reads of one reader. Each range is reported as cold only once, so a read ends even if the kernel evicts it again. */
export class NonBlockingReads {
  readonly #fetchedRanges: FileRange[] = [];

  /** Returns `read(first, second)`. If it throws ColdValueError, the caller must repeat the same read next. */
  run<A, B, R>(read: (first: A, second: B) => R, first: A, second: B): R {
    const outer = rangesFetchedForRunningRead;
    rangesFetchedForRunningRead = this.#fetchedRanges;
    try {
      const result = read(first, second);
      if (this.#fetchedRanges.length > 0) this.#fetchedRanges.length = 0;
      return result;
    } catch (error) {
      if (error instanceof ColdValueError) this.#fetchedRanges.push(error.range);
      throw error;
    } finally {
      rangesFetchedForRunningRead = outer;
    }
  }
}

/**
 * Returns the result of `read`, like `retryAfterRepair`. Also yields each ColdValueError, for the caller to fetch.
 * See `withFetchAhead` for the second parameter.
 */
export function* readWithoutBlocking<R>(
  read: () => R,
  fetchAhead: () => void = doNothing,
): Generator<ColdValueError | DamagedValueError, R, void> {
  const reads = new NonBlockingReads();
  for (;;) {
    try {
      return reads.run(read, undefined, undefined);
    } catch (error) {
      yield error instanceof ColdValueError
        ? error.withFetchAhead(fetchAhead)
        : asRepairableDamageOrRethrow(error);
    }
  }
}
