/** An external merge sort by key, for more items than fit in memory. */
import type { ByteString } from "../base/byte-string.ts";
import type { SpillFile } from "./batch-file.ts";

interface ItemWithKey {
  readonly key: ByteString;
}

type Pages<Item> = AsyncIterable<readonly Item[]>;

/** How much is sorted in memory at a time. */
const SORT_RUN_BYTES = 4 * 1024 * 1024;
/** The size of the pages in which sorted runs are written. The merge keeps about two pages of each run in memory. */
const PAGE_BYTES = 16 * 1024;
/** The estimated memory of an item, excluding its key. */
const ITEM_OVERHEAD_BYTES = 128;

/**
 * Yields the items sorted by key. If several items have the same key, only the last one is kept. Sorted runs are
 * written to `file`, and then merged.
 */
export async function* sortKeepingLastDuplicate<Item extends ItemWithKey>(
  pages: Pages<Item>,
  file: SpillFile<Item>,
  runBytes: number = SORT_RUN_BYTES,
): AsyncGenerator<readonly Item[]> {
  const runs: Pages<Item>[] = [];
  const items = new Map<ByteString, Item>();
  let bytes = 0;
  const writeRun = async (): Promise<void> => {
    const start = file.sizeBytes;
    const sorted = Array.from(items.values()).toSorted((a, b) => (a.key < b.key ? -1 : 1));
    for (const page of splitIntoPages(sorted)) await file.append(page);
    runs.push(file.batches(start, file.sizeBytes));
    items.clear();
    bytes = 0;
  };
  for await (const page of pages) {
    for (const item of page) {
      items.set(item.key, item);
      bytes += estimateItemBytes(item);
    }
    if (bytes >= runBytes) await writeRun();
  }
  await writeRun();
  yield* mergeRuns(runs);
}

function estimateItemBytes({ key }: ItemWithKey): number {
  return key.length + ITEM_OVERHEAD_BYTES;
}

function* splitIntoPages<Item extends ItemWithKey>(items: readonly Item[]): Generator<readonly Item[]> {
  let page: Item[] = [];
  let bytes = 0;
  for (const item of items) {
    page.push(item);
    bytes += estimateItemBytes(item);
    if (bytes < PAGE_BYTES) continue;
    yield page;
    page = [];
    bytes = 0;
  }
  yield page;
}

/** Merges `runs`, each sorted by key, into one sorted sequence. If several runs have a key, the last run's item is kept. */
async function* mergeRuns<Item extends ItemWithKey>(
  runs: readonly Pages<Item>[],
): AsyncGenerator<readonly Item[]> {
  if (runs.length <= 1) return yield* runs[0] ?? [];
  const middle = runs.length >> 1;
  await using earlier = new KeyCursor(mergeRuns(runs.slice(0, middle)));
  await using later = new KeyCursor(mergeRuns(runs.slice(middle)));
  let page: Item[] = [];
  let bytes = 0;
  for (;;) {
    if (earlier.needsPage) await earlier.loadPageIfNeeded();
    if (later.needsPage) await later.loadPageIfNeeded();
    const next = peekItemWithLowerKey(later, earlier);
    if (next === undefined) break;
    earlier.takeHeadIfKeyEquals(next.key);
    later.takeHeadIfKeyEquals(next.key);
    page.push(next);
    bytes += estimateItemBytes(next);
    if (bytes < PAGE_BYTES) continue;
    yield page;
    page = [];
    bytes = 0;
  }
  yield page;
}

/** Returns the current item of the cursor with the lower key. `left` wins a tie. Returns undefined if both cursors have ended. */
export function peekItemWithLowerKey<Item extends ItemWithKey>(
  { head: left }: KeyCursor<Item>,
  { head: right }: KeyCursor<Item>,
): Item | undefined {
  return left === undefined || (right !== undefined && right.key < left.key) ? right : left;
}

/** Iterates over keys that arrive in pages. The caller awaits once per page, and reads the page's keys synchronously. */
export class KeyCursor<Item extends ItemWithKey> implements AsyncDisposable {
  readonly #pages: AsyncIterator<readonly Item[]>;
  #page: readonly Item[] = [];
  #indexInPage = 0;
  #hasEnded = false;

  constructor(pages: Pages<Item>) {
    this.#pages = pages[Symbol.asyncIterator]();
  }

  get needsPage(): boolean {
    return !this.#hasEnded && this.#indexInPage === this.#page.length;
  }

  get head(): Item | undefined {
    return this.#page[this.#indexInPage];
  }

  async loadPageIfNeeded(): Promise<void> {
    while (this.needsPage) {
      const next = await this.#pages.next();
      if (next.done === true) this.#hasEnded = true;
      else [this.#page, this.#indexInPage] = [next.value, 0];
    }
  }

  /** Consumes and returns the cursor's current item if it has this key. Otherwise returns null. */
  takeHeadIfKeyEquals(key: ByteString): Item | null {
    const { head } = this;
    if (head?.key !== key) return null;
    this.#indexInPage += 1;
    return head;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#pages.return?.();
  }
}
