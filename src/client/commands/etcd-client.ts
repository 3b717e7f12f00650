import { findErrorStatus, isUnimplemented } from "../core/classify.ts";
import { type Dialer, ANONYMOUS_PLAINTEXT_DIALER } from "../../net/dialer.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { etcdSchema } from "../../net/wire/etcd-schema.ts";
import { rpcInSchema, RPCS } from "../core/rpcs.ts";
import { FrontendConnection } from "./frontend-connection.ts";
import type { Messages, Services } from "../../../proto/index.ts";
import type { CodecOptions } from "../../net/wire/message-codec.ts";
import { explainDenial } from "./denial.ts";

/**
 * Decodes 64-bit integers as decimal strings, because commands print them as JSON, where a number would be rounded. A
 * uint64 is read like an int64, so values from 2^63 up come out negative.
 */
const CODEC_OPTIONS: CodecOptions = {
  representationByType: {
    int64: "decimal",
    uint64: "decimal",
    uint32: "number",
    bool: "bool",
    enum: "enum",
    string: "string",
    bytes: "bytes",
  },
  maxFieldsPerMessage: Infinity,
};

/** The type of a message that was decoded with `CODEC_OPTIONS`. Its `header` is never null, because servers always send one. */
type DecodedMessage<Value> = Value extends bigint
  ? string
  : Value extends Buffer
    ? Value
    : {
        readonly [Field in keyof Value]: DecodedMessage<
          Field extends "header" ? NonNullable<Value[Field]> : Value[Field]
        >;
      };

/**
 * Derives a request type from a generated message type: all fields become optional, and 64-bit integers become strings
 * or numbers.
 */
type RequestMessage<Value> = Value extends bigint
  ? string | number
  : Value extends Buffer
    ? Uint8Array
    : { readonly [Field in keyof Value]?: RequestMessage<Value[Field]> };

export type EtcdKeyValue = DecodedMessage<Messages["mvccpb.KeyValue"]>;
export type EtcdPermission = Messages["authpb.Permission"];

type WithServicePrefix<Service extends string, Rpcs> = {
  [M in keyof Rpcs & string as `${Service}/${M}`]: Rpcs[M];
};

type EtcdRpcs = WithServicePrefix<"KV", Services["etcdserverpb.KV"]> &
  WithServicePrefix<"Lease", Services["etcdserverpb.Lease"]> &
  WithServicePrefix<"Cluster", Services["etcdserverpb.Cluster"]> &
  WithServicePrefix<"Maintenance", Services["etcdserverpb.Maintenance"]> &
  WithServicePrefix<"Auth", Services["etcdserverpb.Auth"]>;

type EtcdResponse<M extends keyof EtcdRpcs> = DecodedMessage<EtcdRpcs[M]["response"]>;

/** The client with which CLI commands call etcd's API. */
export class EtcdClient implements Disposable {
  readonly #connection: FrontendConnection;

  constructor(
    addresses: string | readonly string[],
    timeoutMs: number,
    dialer: Dialer = ANONYMOUS_PLAINTEXT_DIALER,
    maxResponseBytes?: number,
  ) {
    this.#connection = new FrontendConnection(addresses, timeoutMs, dialer, maxResponseBytes);
  }

  /** Calls a method such as "KV/Range". Rejects with RaftKvError. */
  async call<M extends keyof EtcdRpcs>(
    method: M,
    request: RequestMessage<EtcdRpcs[M]["request"]> & object,
    timeoutMs?: number,
  ): Promise<EtcdResponse<M>> {
    const [service = "", name = ""] = method.split("/");
    const rpc = rpcInSchema(etcdSchema, `etcdserverpb.${service}`, name, CODEC_OPTIONS);
    try {
      return (await this.#connection.call(rpc, request, timeoutMs)) as EtcdResponse<M>;
    } catch (error) {
      throw await explainDenial(error, this.#connection, request);
    }
  }

  /**
   * Resolves to whether authentication is enabled. Rejects with RaftKvError. The method depends on the server:
   *
   * - etcd gets an empty login. AuthStatus would go into its Raft log, and that entry makes etcd 3.4 members panic.
   * - RaftKV gets AuthStatus. It would record an empty login as a failed login.
   */
  async isAuthEnabled(): Promise<boolean> {
    try {
      // WhoAmI tells RaftKV from etcd: every RaftKV release answers it without a login or a leader, and etcd lacks the
      // method.
      await this.#connection.call(RPCS.whoAmI, {});
      return (await this.call("Auth/AuthStatus", {})).enabled;
    } catch (error) {
      if (!isUnimplemented(error)) throw error;
    }
    try {
      await this.call("Auth/Authenticate", {});
    } catch (error) {
      const status = findErrorStatus(error)?.status;
      if (status === STATUS.failedPrecondition) return false;
      if (status !== STATUS.invalidArgument) throw error;
    }
    return true;
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}
