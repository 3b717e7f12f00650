import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { classifyError, hasErrorName, isUnimplemented, isCompacted } from "../../client/core/classify.ts";
import type { EtcdClient, EtcdKeyValue } from "../../client/commands/etcd-client.ts";
import type { ChangeHistoryApi } from "../../client/commands/history.ts";
import type {
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
} from "../../engine/kv/history/history-types.ts";
import type { LeaseId } from "../../engine/kv/key-version.ts";
import { collectGarbageIfDue } from "../garbage.ts";
import {
  USE_ARCHIVE_HINT,
  type ChangeBatch,
  type KeysQuery,
  type RevisionHistorySource,
  type StoredKeyValue,
} from "./history-source.ts";
import { keyFieldsOf } from "../../client/commands/key-text.ts";

/**
 * The target size of one page, which is one Range response. Larger pages use more memory in this process. Smaller pages
 * cause more work for the server, because it counts all remaining keys for each request.
 */
const TARGET_PAGE_BYTES = 2 * 1024 * 1024;
/**
 * The largest Range response that this client accepts. Range can limit only the number of keys, not bytes, so the
 * client rejects a larger response and retries with fewer keys.
 */
export const MAX_PAGE_BYTES: number = 2 * TARGET_PAGE_BYTES;
/**
 * The estimated memory that a key-value pair takes in addition to its key and value. The estimate also covers the
 * pair's protobuf overhead.
 */
const KEY_VALUE_OVERHEAD_BYTES = 256;
/** The factor by which the key limit may grow from one page to the next. It is also the key limit of the first page. */
const PAGE_GROWTH_FACTOR = 8;

/** Reads past revisions from a running cluster, as far as they are not compacted. */
export class ClusterHistorySource implements RevisionHistorySource {
  readonly kind = "cluster";
  readonly #etcd: Pick<EtcdClient, "call">;
  readonly #historyClient: ChangeHistoryApi;
  readonly #responseSizeCappedClient: Pick<EtcdClient, "call">;

  /**
   * `pager` fetches pages of keys. It must refuse responses above MAX_PAGE_BYTES, so that an oversized page is retried
   * with fewer keys. A page of one key cannot shrink further, so `etcd` fetches it.
   */
  constructor(
    etcd: Pick<EtcdClient, "call">,
    history: ChangeHistoryApi,
    pager: Pick<EtcdClient, "call"> = etcd,
  ) {
    this.#responseSizeCappedClient = pager;
    this.#etcd = etcd;
    this.#historyClient = history;
  }

  async lookUpRevisionTime(query: RevisionTimeQuery): Promise<RevisionTimeLookupResult> {
    try {
      return await this.#historyClient.lookUpRevisionTime(query);
    } catch (error) {
      if (!isUnimplemented(error) || !("revision" in query)) throw error;
      // etcd lacks the Moment RPC, which maps between revisions and times. For etcd, only check that the
      // revision is not in the future. If the revision is compacted, the caller finds that out when it reads the keys.
      const revision = Math.min(query.revision, await this.#latestRevision());
      return { outcome: revision === query.revision ? "found" : "future", revision, timeMs: 0 };
    }
  }

  /**
   * Reads the latest revision with an empty Txn, which needs no key permissions. An empty Txn may return a stale
   * revision, so a linearizable MemberList first makes the member catch up.
   */
  async #latestRevision(): Promise<number> {
    await this.#etcd.call("Cluster/MemberList", { linearizable: true });
    return Number((await this.#etcd.call("KV/Txn", {})).header.revision);
  }

  async *keys(query: KeysQuery): AsyncGenerator<readonly StoredKeyValue[]> {
    const { range, keysOnly = false, acceptsStandby = false } = query;
    let serializable = query.serializable ?? false;
    let [start, left, pageKeys] = [range.start, query.limit ?? Infinity, PAGE_GROWTH_FACTOR];
    // Read all pages at the same revision as the first page.
    let revision = query.revision ?? 0;
    while (left > 0) {
      const limit = Math.min(pageKeys, left);
      const page = {
        ...keyFieldsOf({ start, end: range.end }),
        limit,
        revision,
        keys_only: keysOnly,
        serializable,
      };
      let response;
      try {
        response = await (limit === 1 ? this.#etcd : this.#responseSizeCappedClient).call("KV/Range", page);
      } catch (error) {
        if (acceptsStandby && !serializable && hasErrorName(error, "standby")) {
          // A standby serves only serializable reads, so first make the member catch up with its leader.
          await this.#etcd.call("Cluster/MemberList", { linearizable: true });
          serializable = true;
          continue;
        }
        if (!mayBeSizeLimitError(error) || limit === 1) throw withCompactionAdvice(error);
        pageKeys = Math.ceil(limit / PAGE_GROWTH_FACTOR);
        continue;
      }
      if (revision === 0) {
        revision = Number(response.header.revision);
        query.onNewestRevisionResolved?.(revision);
      }
      const keys = response.kvs.map(toStoredKeyValue);
      yield keys;
      const last = keys.at(-1);
      if (last === undefined || !response.more) return;
      start = `${last.key}\0`;
      left -= keys.length;
      const bytes = keys.reduce((sum, key) => sum + estimateKeyValueBytes(key), 0);
      const fitting = Math.floor((keys.length * TARGET_PAGE_BYTES) / bytes);
      pageKeys = Math.max(1, Math.min(fitting, pageKeys * PAGE_GROWTH_FACTOR));
      collectGarbageIfDue(bytes);
    }
  }

  async *changes(query: ChangesQuery): AsyncGenerator<ChangeBatch> {
    let cursor = "";
    do {
      const page = await this.#historyClient.changes({ ...query, cursor }).catch((error: unknown) => {
        throw withCompactionAdvice(error);
      });
      yield page;
      ({ cursor } = page);
      collectGarbageIfDue(
        page.changes.reduce(
          (sum, change) => sum + estimateKeyValueBytes(change) + (change.previous?.value.length ?? 0),
          0,
        ),
      );
    } while (cursor !== "");
  }

  /** Resolves to the lease's granted TTL, or null if it has ended: a cluster keeps no history of leases. */
  async grantedTtlSeconds(lease: LeaseId): Promise<number | null> {
    const { TTL, grantedTTL } = await this.#etcd.call("Lease/LeaseTimeToLive", { ID: String(lease) });
    return Number(TTL) < 0 ? null : Number(grantedTTL);
  }
}

function estimateKeyValueBytes({ key, value }: Pick<StoredKeyValue, "key" | "value">): number {
  return key.length + value.length + KEY_VALUE_OVERHEAD_BYTES;
}

export function keyToBuffer(key: ByteString): Buffer {
  return Buffer.from(key, "latin1");
}

export function toStoredKeyValue({ key, value, lease, mod_revision }: EtcdKeyValue): StoredKeyValue {
  return {
    key: key.toString("latin1"),
    value: value.toString("latin1"),
    lease: BigInt(lease),
    modRevision: Number(mod_revision),
  };
}

/** Returns whether the error may mean that the request or its response was too large, so that a smaller one may succeed. */
export function mayBeSizeLimitError(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && classifyError(error)?.code === "invalidArgument";
}

function withCompactionAdvice(error: unknown): unknown {
  if (!isCompacted(error)) return error;
  return new RaftKvError("failedPrecondition", `${error.message}. ${USE_ARCHIVE_HINT}`, { cause: error });
}
