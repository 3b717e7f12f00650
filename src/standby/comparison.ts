/**
 * Compares the keys of the source and the standby, with their values, revisions, versions and leases. HashKV is of no
 * use here, because its result depends on each cluster's compactions.
 */
import type { Revision } from "../engine/kv/key-version.ts";
import { RPCS } from "../client/core/rpcs.ts";
import { ALL_KEYS_REQUEST, type UnaryRpcClient } from "./rpc/calls.ts";
import {
  keyReadCostBytes,
  isResponseTooLarge,
  BULK_DATA_CALL_TIMEOUT_MS,
  type ClusterLink,
} from "./rpc/link.ts";

const MAX_PAGE_BYTES = 512 * 1024;
const MAX_PAGE_KEYS = 2048;
const FIRST_PAGE_KEY_LIMIT = 64;

export class KeyspaceComparison {
  /** The first key that differs, or null if no difference has been found. */
  firstDifferingKey: Buffer | null = null;
  isFinished = false;
  readonly #source: ClusterLink;
  readonly #standby: UnaryRpcClient;
  #nextKey: Buffer = ALL_KEYS_REQUEST.key;
  #pageKeyLimit = FIRST_PAGE_KEY_LIMIT;

  constructor(source: ClusterLink, standby: UnaryRpcClient) {
    this.#source = source;
    this.#standby = standby;
  }

  /**
   * Resolves to whether both clusters have the same keys at `revision`. `pages` selects whether to compare all keys or
   * only the first page.
   */
  async compareForEquality(revision: Revision, pages: "first" | "all"): Promise<boolean> {
    await this.compareNextPage(revision);
    if (pages === "all") while (!this.isFinished) await this.compareNextPage(revision);
    return this.firstDifferingKey === null;
  }

  /**
   * Compares the next page of keys. The standby is read first, so that its last key can bound the request to the
   * source. Without that bound, etcd would count all remaining keys for each page.
   */
  async compareNextPage(revision: Revision): Promise<void> {
    try {
      await this.#comparePage(revision);
    } catch (error) {
      if (!isResponseTooLarge(error) || this.#pageKeyLimit === 1) throw error;
      this.#pageKeyLimit = 1;
      await this.#comparePage(revision);
    }
  }

  async #comparePage(revision: Revision): Promise<void> {
    const page = {
      ...ALL_KEYS_REQUEST,
      key: this.#nextKey,
      revision,
      limit: this.#pageKeyLimit,
      serializable: true,
    };
    const { kvs: found, more } = await this.#standby.call(RPCS.range, page, BULK_DATA_CALL_TIMEOUT_MS);
    const endAfter = (count: number): Buffer => {
      const last = more || count < found.length ? found[count - 1] : undefined;
      return last === undefined ? ALL_KEYS_REQUEST.range_end : Buffer.concat([last.key, Buffer.of(0)]);
    };
    // A page is limited to the bytes that the agent may read in one second. A larger page would delay other clients
    // that share the source's rate limit.
    const rate = this.#source.rateLimiter?.allowedReadRates({
      ...page,
      range_end: endAfter(found.length),
    }).bytes;
    let bytesLeft = Math.min(MAX_PAGE_BYTES, rate ?? Infinity);
    const own = found.filter((each, at) => (bytesLeft -= keyReadCostBytes(each)) >= 0 || at === 0);
    const end = endAfter(own.length);
    const theirs = await this.#source.readRangeThrottled({ ...page, range_end: end, limit: own.length + 1 });
    let same = 0;
    while (same < theirs.length && Bun.deepEquals(theirs[same], own[same])) same += 1;
    const unequal = [theirs[same], own[same]].flatMap((each) => (each === undefined ? [] : [each.key]));
    this.firstDifferingKey = unequal.toSorted(Buffer.compare)[0] ?? null;
    this.isFinished = end === ALL_KEYS_REQUEST.range_end || this.firstDifferingKey !== null;
    this.#nextKey = end;
    this.#pageKeyLimit = Math.min(MAX_PAGE_KEYS, bytesLeft < 0 ? own.length + 1 : 2 * this.#pageKeyLimit);
  }
}
