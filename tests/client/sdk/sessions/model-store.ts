import { STATUS } from "../../../../src/net/grpc/status.ts";

/** What a server throws instead of an answer. */
export interface Refusal {
  readonly code: number;
  readonly details: string;
  readonly reason?: string;
}

/** The fields of all requests that leases and locks make. */
export interface ModelRequest {
  readonly ID: bigint;
  readonly TTL: number;
  readonly key: Buffer;
  readonly value: Buffer;
  readonly lease: bigint;
  readonly max_create_revision?: number;
  readonly sort_order: string;
  readonly range_end?: Buffer;
  readonly create_revision?: number;
  readonly mod_revision?: number;
  readonly compare?: readonly ModelRequest[];
  readonly success?: readonly ModelOperation[];
  readonly failure?: readonly ModelOperation[];
}

type ModelOperation = Partial<Record<"request_txn" | "request_range" | "request_put", ModelRequest>>;

interface Version extends Pick<ModelRequest, "key" | "value" | "lease"> {
  readonly create_revision: bigint;
  readonly mod_revision: bigint;
  /** 0 in a deletion. */
  readonly version: bigint;
}

export const NO_LEASE: Refusal = { code: STATUS.notFound, details: "etcdserver: requested lease not found" };

/** As much of etcd's keys and leases as locks need. A range is a prefix, and a lease ends only by `revoke`. */
export class ModelStore {
  revision = 1n;
  /** The oldest first. */
  readonly keys = new Map<string, Version>();
  readonly changes: Version[] = [];
  readonly watchers = new Set<(change: Version) => void>();
  /** The TTL of each. */
  readonly leases = new Map<bigint, bigint>();
  #lastLease = 0n;

  /** Throws Refusal. */
  answer(method: string, request: ModelRequest): object {
    if (method === "LeaseGrant") {
      this.leases.set(++this.#lastLease, BigInt(request.TTL));
      return { ID: this.#lastLease, TTL: BigInt(request.TTL) };
    }
    if (method === "LeaseKeepAlive") return { TTL: this.leases.get(request.ID) ?? 0n };
    if (method === "Range") return this.#first(request);
    if (method === "Txn") return this.#transact(request);
    if (method === "LeaseRevoke") this.revoke(request.ID);
    if (method === "Put") this.put(String(request.key), request.value, request.lease);
    return {};
  }

  put(key: string, value: Buffer = Buffer.of(), lease: bigint = 0n): void {
    const revision = ++this.revision;
    const version = {
      key: Buffer.from(key),
      create_revision: revision,
      ...this.keys.get(key),
      value,
      lease: lease || (this.keys.get(key)?.lease ?? 0n),
      mod_revision: revision,
      version: (this.keys.get(key)?.version ?? 0n) + 1n,
    };
    this.keys.set(key, version);
    this.#publish(version);
  }

  delete(key: string): void {
    const version = this.keys.get(key);
    this.keys.delete(key);
    if (version !== undefined) this.#publish({ ...version, mod_revision: ++this.revision, version: 0n });
  }

  revoke(id: bigint): void {
    if (!this.leases.delete(id)) throw NO_LEASE;
    for (const [key, { lease }] of this.keys) if (lease === id) this.delete(key);
  }

  #publish(change: Version): void {
    this.changes.push(change);
    for (const watcher of this.watchers) watcher(change);
  }

  #first({ key, max_create_revision: max = Infinity, sort_order }: ModelRequest): {
    readonly kvs: readonly Version[];
  } {
    const kvs = [...this.keys.values()].filter(
      (each) => String(each.key).startsWith(String(key)) && each.create_revision <= max,
    );
    return { kvs: sort_order === "DESCEND" ? kvs.slice(-1) : kvs.slice(0, 1) };
  }

  #transact({ compare = [], success = [], failure = [] }: ModelRequest): object {
    const succeeded = compare.every((each) => this.#holds(each));
    return { succeeded, responses: (succeeded ? success : failure).map((each) => this.#apply(each)) };
  }

  /** Compares only revisions. */
  #holds(condition: ModelRequest): boolean {
    const stored = condition.range_end ? this.#first(condition).kvs[0] : this.keys.get(String(condition.key));
    return (["create_revision", "mod_revision"] as const).every(
      (field) => condition[field] === undefined || BigInt(condition[field]) === (stored?.[field] ?? 0n),
    );
  }

  #apply({ request_txn, request_range, request_put }: ModelOperation): object {
    if (request_txn) return { response_txn: this.#transact(request_txn) };
    if (request_range) return { response_range: this.#first(request_range) };
    if (request_put?.lease && !this.leases.has(request_put.lease)) throw NO_LEASE;
    return request_put ? this.answer("Put", request_put) : {};
  }
}
