/** Lists and counts the keys with a prefix. */
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import {
  parseBytesArgument,
  parseIntegerArgument,
  keyAfter,
  parseRangeArgument,
  rejectUnknownOptions,
  requireTypeIfDefined,
  storedKey,
  type Range,
} from "../arguments.ts";
import { abortError, raceAgainstDeadline } from "../../core/budget.ts";
import type { FailoverConnection } from "../../core/connection.ts";
import { abortableGenerator } from "../abortable-generator.ts";
import { hasCode } from "../../core/errors.ts";
import { RPCS } from "../../core/rpcs.ts";
import type { InvalidOptions, KeyListing, Listing, ListOptions } from "../types.ts";
import { decodeKeyValue, keyInView, keyToString, skipIfInvalidValue, type Codec } from "../values.ts";
import { FIRST_PAGE_KEY_LIMIT, readPage, type Page, type PageRequest } from "./pages.ts";

const LIST_OPTION_NAMES = ["prefix", "revision", "limit", "start", "end", "reverse"];
/** In etcd's API, a `range_end` of one zero byte means no upper bound. */
const UNBOUNDED_RANGE_END = Buffer.from([0]);

export function listEntries<Value>(
  connection: FailoverConnection,
  options: ListOptions & InvalidOptions,
  codec: Codec<Value, never>,
): Listing<Value> {
  rejectUnknownOptions(options, ...LIST_OPTION_NAMES, "onInvalid");
  requireTypeIfDefined(options.onInvalid, "function", "onInvalid");
  return paginatedListing(connection, firstPageRequest(options, codec.keyPrefix), options, (kv) =>
    skipIfInvalidValue(decodeKeyValue(kv, codec), options),
  );
}

export function listKeyNames(
  connection: FailoverConnection,
  options: ListOptions,
  codec: Codec<unknown, never>,
): KeyListing {
  rejectUnknownOptions(options, ...LIST_OPTION_NAMES);
  return paginatedListing(
    connection,
    { ...firstPageRequest(options, codec.keyPrefix), keys_only: true },
    options,
    async (kv) => keyToString(keyInView(kv, codec)),
  );
}

export async function count(
  connection: FailoverConnection,
  options: ListOptions,
  keyPrefix: Buffer | undefined,
): Promise<number> {
  rejectUnknownOptions(options, "prefix", "revision");
  const request = {
    ...parseRangeArgument(options, keyPrefix),
    revision: parseIntegerArgument(options.revision, "revision"),
    count_only: true,
  };
  return Number((await connection.read(RPCS.range, request, connection.newTimeBudget(options))).count);
}

function firstPageRequest(options: ListOptions, keyPrefix: Buffer | undefined): PageRequest {
  const { reverse = false } = options;
  requireTypeIfDefined(reverse, "boolean", "reverse");
  const all = parseRangeArgument(options, keyPrefix);
  const [start, end] = (["start", "end"] as const).map((name) => {
    const given = options[name];
    return given === undefined ? undefined : storedKey(parseBytesArgument(given, name), keyPrefix);
  });
  const range = reverse
    ? narrowRange(all, end && keyAfter(end), start && keyAfter(start))
    : narrowRange(all, start, end);
  return {
    // An empty range still needs a request, to learn the list's revision.
    ...(range ?? { key: all.key, count_only: true }),
    limit: Math.min(FIRST_PAGE_KEY_LIMIT, parseIntegerArgument(options.limit, "limit") || Infinity),
    revision: parseIntegerArgument(options.revision, "revision"),
    sort_order: reverse ? "DESCEND" : undefined,
  };
}

/** Returns the keys of `range` that are at least `from` and below `below`, or null if there can be none. */
function narrowRange(range: Range, from: Buffer | undefined, below: Buffer | undefined): Range | null {
  const key = from !== undefined && from.compare(range.key) > 0 ? from : range.key;
  const ownEnd = range.range_end?.equals(UNBOUNDED_RANGE_END) === true ? undefined : range.range_end;
  const [end] = [ownEnd, below].filter((each) => each !== undefined).toSorted(Buffer.compare);
  if (end === undefined) return { key, range_end: UNBOUNDED_RANGE_END };
  return key.compare(end) < 0 ? { key, range_end: end } : null;
}

/**
 * Returns a list that is read page by page. If `itemOf` resolves to undefined, the key is skipped and does not count
 * towards the limit.
 */
function paginatedListing<Item>(
  connection: FailoverConnection,
  request: PageRequest,
  options: ListOptions,
  itemOf: (kv: KeyValue) => Promise<Item | undefined>,
): AsyncIterable<Item> & Pick<KeyListing, "revision"> {
  const { timeoutMs, limit = Infinity } = options;
  /** All iterators and `revision()` share the first page, because it fixes the revision. */
  let first: Page | undefined;
  let reading: Promise<Page> | undefined;

  async function firstPage(given: AbortSignal | undefined): Promise<Page> {
    const { signal } = connection.newTimeBudget({ signal: given });
    for (;;) {
      if (first !== undefined) return first;
      if (signal?.aborted === true) throw abortError(signal);
      reading ??= readPage(connection, request, { timeoutMs, signal })
        .then((page) => (first = page))
        .finally(() => (reading = undefined));
      await raceAgainstDeadline(reading, { deadline: Infinity, signal }).catch((error: unknown) => {
        // All iterators share `reading`. If another iterator started that read and aborted it, loop to start a new
        // read.
        if (!hasCode(error, "aborted")) throw error;
      });
    }
  }

  async function* items(signal: AbortSignal): AsyncGenerator<Item> {
    let left = limit;
    let page = await firstPage(signal);
    for (;;) {
      for (const kv of page.kvs) {
        const item = await itemOf(kv);
        if (item === undefined) continue;
        left -= 1;
        yield item;
      }
      if (page.nextPageRequest === null || left === 0) return;
      const next = { ...page.nextPageRequest, limit: Math.min(page.nextPageRequest.limit, left) };
      page = await readPage(connection, next, { timeoutMs, signal });
    }
  }

  return {
    revision: async () => request.revision || (await firstPage(options.signal)).revision,
    [Symbol.asyncIterator]: () => abortableGenerator(options.signal, items),
  };
}
