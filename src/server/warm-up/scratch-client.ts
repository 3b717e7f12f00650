/** The calls of the warm-up: those that clients such as Kubernetes make most often. */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { ClientCall } from "../../net/grpc/client/client-call.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { RPC } from "../../net/methods.ts";
import { encodeFields, fieldsIn, type Etcd, type Fields } from "../../net/wire/etcd-codec.ts";

const KEYS = 20;
/** Small and large values take different paths into the log and the store. */
const VALUE_BYTES: readonly number[] = [40, 4096, 300, 1500];
/** Has bytes that the log must escape. */
const VALUE_PATTERN = "a value of the warm-up, with text and other bytes: \0\n\xff";
const TIMEOUT_MS = 10_000;
const LEASE_SECONDS = 60n;
/** etcdserverpb.Compare.CompareTarget.MOD */
const MOD_REVISION = 2;

/** Calls one scratch member. Its methods reject with GrpcError. */
export class ScratchClient {
  readonly #client: GrpcClient;
  readonly #prefix: string;
  readonly #range: { readonly key: string; readonly range_end: string };
  /** Encoded once, so that the time goes to the code of the members. */
  readonly #puts: readonly Buffer[];
  readonly #gets: readonly Buffer[];

  constructor(client: GrpcClient) {
    this.#client = client;
    this.#prefix = `/${client.address}/`;
    this.#range = { key: this.#prefix, range_end: `/${client.address}0` };
    const keys = Array.from({ length: KEYS }, (_, n) => `${this.#prefix}${n}`);
    this.#puts = keys.map((key, n) => request("PutRequest", { key, value: valueOf(n) }));
    this.#gets = keys.map((key) => request("RangeRequest", { key }));
  }

  async put(round: number): Promise<void> {
    await this.#call(RPC.KV.Put, this.#puts[round % KEYS] as Buffer);
  }

  async get(round: number): Promise<void> {
    await this.#call(RPC.KV.Range, this.#gets[round % KEYS] as Buffer);
  }

  /** Creates a key in a transaction, lists it with the others, and deletes it. */
  async createAndDelete(round: number): Promise<void> {
    const key = `${this.#prefix}created-${round}`;
    const create = request("TxnRequest", {
      compare: [{ key, target: MOD_REVISION, mod_revision: 0n }],
      success: [{ request_put: { key, value: valueOf(round) } }],
      failure: [{ request_range: { key } }],
    });
    await this.#call(RPC.KV.Txn, create);
    await this.#call(RPC.KV.Range, request("RangeRequest", { ...this.#range, limit: 5n }));
    await this.#call(RPC.KV.DeleteRange, request("DeleteRangeRequest", { key }));
  }

  /** Watches a key come and go with its lease, and compacts the history. */
  async leaseAndCompact(round: number): Promise<void> {
    const watch = this.#watch();
    const ID = BigInt(round + 1);
    await this.#call(RPC.Lease.LeaseGrant, request("LeaseGrantRequest", { ID, TTL: LEASE_SECONDS }));
    const put = await this.#call(RPC.KV.Put, request("PutRequest", { key: this.#prefix, lease: ID }));
    await this.#call(RPC.Lease.LeaseKeepAlive, request("LeaseKeepAliveRequest", { ID }));
    await this.#call(RPC.Lease.LeaseRevoke, request("LeaseRevokeRequest", { ID }));
    const { header } = fieldsIn("PutResponse")(new MessageCursor(put));
    await this.#call(RPC.KV.Compact, request("CompactionRequest", { revision: header?.revision ?? 0n }));
    watch.cancel();
  }

  #watch(): ClientCall {
    const handler = { message: () => {}, drained: () => {}, ended: () => {} };
    const call = this.#client.call(RPC.Watch.Watch.path, { timeoutMs: Infinity }, handler);
    call.send(request("WatchRequest", { create_request: { ...this.#range, prev_kv: true } }));
    return call;
  }

  #call({ path }: { readonly path: string }, framed: Buffer): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      let answer: Buffer = Buffer.alloc(0);
      const call = this.#client.call(
        path,
        { timeoutMs: TIMEOUT_MS },
        {
          message: (message) => void (answer = message),
          drained: () => {},
          ended: ({ error }) => (error === null ? resolve(answer) : reject(error)),
        },
      );
      call.send(framed, true);
    });
  }
}

function request<Type extends keyof Etcd>(type: Type, fields: Fields<Type>): Buffer {
  return frameMessage(encodeFields(type, fields));
}

function valueOf(n: number): string {
  return "".padEnd(VALUE_BYTES[n % VALUE_BYTES.length] ?? 0, VALUE_PATTERN);
}
