import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { SpillFile } from "../../src/backup/batch-file.ts";
import { sortKeepingLastDuplicate } from "../../src/backup/key-order.ts";

interface Item {
  readonly key: string;
  readonly at: number;
}

async function* pagesOf(items: readonly Item[]): AsyncGenerator<readonly Item[]> {
  for (let at = 0; at < items.length; at += 100) yield items.slice(at, at + 100);
}

test.each([
  [0, 1],
  [3000, 1],
  [3000, 50_000],
  [3000, Infinity],
])(
  "of %d items in runs of %d bytes, the last of each key comes in the order of the keys",
  async (length, runBytes) => {
    const items = Array.from({ length }, (_, at) => ({ key: `\xff${(at * 7919) % 1009}`, at }));
    const last = new Map(items.map((item) => [item.key, item]));
    await using file = await SpillFile.create<Item>(tmpdir());
    const sorted = (await Array.fromAsync(sortKeepingLastDuplicate(pagesOf(items), file, runBytes))).flat();
    expect<unknown>(sorted).toEqual([...last.keys()].toSorted().map((key) => last.get(key)));
  },
);
