/** The calls that an undo or an apply makes, answered from a list of changes. */
import { ClusterHistorySource } from "../../../src/backup/undo/cluster-history-source.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import type { EtcdClient } from "../../../src/client/commands/etcd-client.ts";
import type {
  HistoryChange,
  ChangesPage,
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
} from "../../../src/engine/kv/history/history-types.ts";
import { isInRange, singleKeyRange, type KeyRange } from "../../../src/engine/kv/key-range.ts";
import { etcdError } from "../../../src/net/wire/etcd-errors.ts";

export interface Write {
  readonly key: string;
  /** null deletes the key. */
  readonly value: string | null;
  readonly lease?: bigint;
}

interface RangeRequest {
  readonly key: Buffer;
  readonly range_end?: Buffer;
  readonly revision?: number;
  readonly limit?: number;
}

interface TxnRequest {
  readonly compare?: readonly (RangeRequest & { readonly mod_revision: number; readonly result?: "LESS" })[];
  readonly success: readonly {
    readonly request_range?: RangeRequest;
    readonly request_put?: { readonly key: Buffer; readonly value: Buffer };
    readonly request_delete_range?: { readonly key: Buffer };
  }[];
}

const PAGE_CHANGES = 5;

function rangeOf({ key, range_end }: RangeRequest): KeyRange {
  const [start, end] = [key.toString("latin1"), range_end?.toString("latin1")];
  return end === undefined ? singleKeyRange(start) : { start, end: end === "\0" ? null : end };
}

export class ModelCluster {
  readonly log: (HistoryChange & { readonly isByUndo: boolean })[] = [];
  readonly leases = new Set<bigint>();
  revision = 1;
  compactedRevision = 0;
  maxOperations = 128;
  maxValueBytes = Infinity;
  /** Runs before each transaction that writes. It may lose the request or the answer. */
  beforeWrite: () => "request" | "answer" | void = () => {};
  readonly etcd = { call: async (method: string, request: never) => this.#call(method, request) } as Pick<
    EtcdClient,
    "call"
  >;
  readonly past = new ClusterHistorySource(this.etcd, {
    changes: async (query) => this.#changes(query),
    lookUpRevisionTime: async (query) => this.#moment(query),
  });

  /** Returns the live keys of a revision, also of a compacted one. */
  at(revision: number = this.revision): ReadonlyMap<string, HistoryChange> {
    const last = new Map(
      this.log.filter((each) => each.revision <= revision).map((each) => [each.key, each]),
    );
    return new Map(
      [...last].filter(([, { isDeletion }]) => !isDeletion).toSorted(([a], [b]) => (a < b ? -1 : 1)),
    );
  }

  values(revision?: number): Readonly<Record<string, string>> {
    return Object.fromEntries(Array.from(this.at(revision), ([key, { value }]) => [key, value]));
  }

  /** Returns the revision afterwards. */
  write(writes: readonly Write[], isByUndo = false): number {
    const before = this.at();
    const real = writes.filter(({ key, value }) => value !== null || before.has(key));
    if (real.length > 0) this.revision += 1;
    for (const { key, value, lease = 0n } of real) {
      const version = { revision: this.revision, createRevision: 0, version: 0, valueLength: 0, lease };
      const previous = { previous: before.get(key) ?? null, isPreviousCompacted: false };
      this.log.push({
        ...version,
        ...previous,
        key,
        value: value ?? "",
        isDeletion: value === null,
        stamp: null,
        isByUndo,
      });
    }
    return this.revision;
  }

  endLease(id: bigint): void {
    this.leases.delete(id);
    this.write(
      [...this.at().values()].filter(({ lease }) => lease === id).map(({ key }) => ({ key, value: null })),
    );
  }

  #call(method: string, request: RangeRequest & TxnRequest): object {
    if (method === "KV/Range") return this.#range(request);
    if (Math.max(request.success.length, request.compare?.length ?? 0) > this.maxOperations)
      throw new RaftKvError("invalidArgument", "too many operations in txn request", {
        cause: etcdError("too many operations in txn request"),
      });
    if (request.compare === undefined)
      return {
        responses: request.success.map((each) => ({
          response_range: each.request_range && this.#range(each.request_range),
        })),
      };
    const lost = this.beforeWrite();
    const answer = lost === "request" ? null : this.#transact(request);
    if (answer === null || lost === "answer") throw new RaftKvError("unknownOutcome", "no answer");
    return answer;
  }

  #transact({ compare = [], success }: TxnRequest): object {
    const writes = success.map(({ request_put: put, request_delete_range: deletion }) => ({
      key: (put ?? deletion)?.key.toString("latin1") ?? "",
      value: put?.value.toString("latin1") ?? null,
    }));
    if (writes.some(({ value }) => (value?.length ?? 0) > this.maxValueBytes))
      throw new RaftKvError("invalidArgument", "request is too large", {
        cause: etcdError("request is too large"),
      });
    const now = this.at();
    const succeeded = compare.every((each) =>
      each.result === "LESS"
        ? [...now.values()].every(
            ({ key, revision }) => !isInRange(key, rangeOf(each)) || revision < each.mod_revision,
          )
        : (now.get(each.key.toString("latin1"))?.revision ?? 0) === each.mod_revision,
    );
    return { succeeded, header: { revision: String(succeeded ? this.write(writes, true) : this.revision) } };
  }

  #range(request: RangeRequest): object {
    const { revision = 0, limit = Infinity } = request;
    this.#requireKept(revision || this.revision);
    const range = rangeOf(request);
    const found = [...this.at(revision || this.revision).values()].filter((each) =>
      isInRange(each.key, range),
    );
    const kvs = found.slice(0, limit).map((each) => ({
      key: Buffer.from(each.key, "latin1"),
      value: Buffer.from(each.value, "latin1"),
      lease: String(each.lease),
      mod_revision: String(each.revision),
    }));
    return { header: { revision: String(this.revision) }, kvs, more: found.length > limit };
  }

  #changes({ range, firstRevision = 0, lastRevision = Infinity, cursor }: ChangesQuery): ChangesPage {
    this.#requireKept(firstRevision);
    const all = this.log.filter(
      ({ key, revision }) => isInRange(key, range) && revision >= firstRevision && revision <= lastRevision,
    );
    const end = Number(cursor) + PAGE_CHANGES;
    const { revision, compactedRevision } = this;
    const changes = all
      .slice(Number(cursor), end)
      .map((each) => Object.assign(each, { isPreviousCompacted: each.revision === compactedRevision }));
    return {
      changes,
      cursor: end < all.length ? String(end) : "",
      revision,
      compactedRevision,
      isPartial: false,
    };
  }

  #moment(query: RevisionTimeQuery): RevisionTimeLookupResult {
    const asked = "revision" in query ? query.revision : Infinity;
    if (asked > this.revision) return { outcome: "future", revision: this.revision, timeMs: 0 };
    if (asked < this.compactedRevision)
      return { outcome: "compacted", revision: this.compactedRevision, timeMs: 0 };
    return { outcome: "found", revision: asked, timeMs: 0 };
  }

  #requireKept(revision: number): void {
    if (revision < this.compactedRevision)
      throw new RaftKvError("invalidArgument", "mvcc: required revision has been compacted", {
        cause: etcdError("mvcc: required revision has been compacted"),
      });
  }
}
