/** Compares the keys of both sides, with their values, revisions, versions and leases. HashKV would depend on their compactions. */
import type { Revision } from "../engine/kv/key-version.ts";
import { RPCS } from "../sdk/rpcs.ts";
import { ALL_KEYS, countKeys, type Callee } from "./calls.ts";
import { isTooLarge, LONG_CALL_MS } from "./link.ts";

const PAGE_BYTES = 1024 * 1024;
const MAX_PAGE_KEYS = 2048;
const FIRST_PAGE_KEYS = 16;
/** What a key costs the source besides its bytes. */
const KEY_COST_BYTES = 256;

export class Comparison {
  /** What the pages so far have cost the source. */
  bytes = 0;
  /** The first key that differs; null: none so far. */
  differentKey: Buffer | null = null;
  isOver = false;
  #start: Buffer = ALL_KEYS.key;
  #limit = FIRST_PAGE_KEYS;

  /** Compares the next page. The standby chooses its end, because etcd would count all further keys for each page. */
  async advance(source: Callee, standby: Callee, revision: Revision): Promise<void> {
    try {
      await this.#comparePage(source, standby, revision);
    } catch (error) {
      if (!isTooLarge(error) || this.#limit === 1) throw error;
      this.#limit = 1;
    }
  }

  async #comparePage(source: Callee, standby: Callee, revision: Revision): Promise<void> {
    const limit = this.#limit;
    const page = { ...ALL_KEYS, key: this.#start, revision, limit, serializable: true };
    const own = await standby.call(RPCS.range, page, LONG_CALL_MS);
    const last = own.more ? own.kvs.at(-1) : undefined;
    const end = last === undefined ? ALL_KEYS.range_end : Buffer.concat([last.key, Buffer.of(0)]);
    const { kvs } = await source.call(
      RPCS.range,
      { ...page, range_end: end, limit: own.kvs.length + 1 },
      LONG_CALL_MS,
    );
    let same = 0;
    while (same < kvs.length && Bun.deepEquals(kvs[same], own.kvs[same])) same += 1;
    const unequal = [kvs[same], own.kvs[same]].flatMap((each) => (each === undefined ? [] : [each.key]));
    this.differentKey = unequal.toSorted(Buffer.compare)[0] ?? null;
    this.isOver = last === undefined || this.differentKey !== null;
    const bytes = kvs.reduce((sum, { key, value }) => sum + KEY_COST_BYTES + key.length + value.length, 1);
    this.bytes += bytes;
    this.#start = end;
    this.#limit = Math.min(MAX_PAGE_KEYS, 4 * limit, Math.ceil((limit * PAGE_BYTES) / bytes));
  }
}

/** Compares the number of keys, and the first `maxBytes` of them. */
export async function lookEqual(
  source: Callee,
  standby: Callee,
  revision: Revision,
  maxBytes: number = PAGE_BYTES,
): Promise<boolean> {
  if ((await countKeys(source, revision)) !== (await countKeys(standby, revision))) return false;
  const comparison = new Comparison();
  while (!comparison.isOver && comparison.bytes < maxBytes)
    await comparison.advance(source, standby, revision);
  return comparison.differentKey === null;
}
