import { STATUS } from "../../../src/net/grpc/status.ts";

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
  readonly compare: readonly [{ readonly key: Buffer; readonly create_revision: number }];
  readonly success: readonly [
    { readonly request_txn: { readonly success?: readonly { readonly request_range: ModelRequest }[] } },
  ];
}

interface Version extends Pick<ModelRequest, "key" | "value" | "lease"> {
  readonly create_revision: bigint;
  readonly mod_revision: bigint;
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
    if (method === "Txn") return this.#guarded(request);
    if (method === "LeaseRevoke") this.revoke(request.ID);
    if (method === "Put") this.put(String(request.key), request.value, request.lease);
    return {};
  }

  put(key: string, value: Buffer = Buffer.of(), lease: bigint = 0n): void {
    const revision = ++this.revision;
    const version = {
      key: Buffer.from(key),
      lease,
      create_revision: revision,
      ...this.keys.get(key),
      value,
      mod_revision: revision,
    };
    this.keys.set(key, version);
    this.#publish(version);
  }

  delete(key: string): void {
    const version = this.keys.get(key);
    this.keys.delete(key);
    if (version !== undefined) this.#publish({ ...version, mod_revision: ++this.revision });
  }

  revoke(id: bigint): void {
    if (!this.leases.delete(id)) throw NO_LEASE;
    for (const [key, { lease }] of this.keys) if (lease === id) this.delete(key);
  }

  #publish(change: Version): void {
    this.changes.push(change);
    for (const watcher of this.watchers) watcher(change);
  }

  #first({ key, max_create_revision: max = Infinity, sort_order }: ModelRequest): object {
    const kvs = [...this.keys.values()].filter(
      (each) => String(each.key).startsWith(String(key)) && each.create_revision <= max,
    );
    return { kvs: sort_order === "DESCEND" ? kvs.slice(-1) : kvs.slice(0, 1) };
  }

  #guarded({ compare: [guard], success: [{ request_txn }] }: ModelRequest): object {
    if (this.keys.get(String(guard.key))?.create_revision !== BigInt(guard.create_revision))
      return { responses: [] };
    const responses = request_txn.success?.map((each) => ({
      response_range: this.#first(each.request_range),
    }));
    return { responses: [{ response_txn: { responses } }] };
  }
}
