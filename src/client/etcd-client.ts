import { defined } from "../base/assert.ts";
import { RaftKvError } from "../base/errors.ts";
import { type Dialer, PLAIN_DIALER } from "../net/dialer.ts";
import { etcdSchema } from "../net/wire/etcd-schema.ts";
import { callingUser } from "./frontend-client.ts";
import { FrontendConnection, type RpcDefinition } from "./frontend-connection.ts";

/** A KeyValue of etcd. Integers are texts: they may have 64 bits. */
export interface EtcdKeyValue {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly create_revision: string;
  readonly mod_revision: string;
  readonly version: string;
  readonly lease: string;
}

export interface EtcdEvent {
  readonly type: "PUT" | "DELETE";
  readonly kv: EtcdKeyValue;
}

interface Header {
  readonly revision: string;
}

/** What an operator can change about users and roles. */
type AuthChange =
  | "AuthEnable"
  | "AuthDisable"
  | "UserAdd"
  | "UserChangePassword"
  | "UserDelete"
  | "UserGrantRole"
  | "UserRevokeRole"
  | "RoleAdd"
  | "RoleDelete"
  | "RoleGrantPermission"
  | "RoleRevokePermission";

export interface EtcdPermission {
  readonly permType: "READ" | "WRITE" | "READWRITE";
  readonly key: Buffer;
  readonly range_end: Buffer;
}

export interface EtcdRpcs extends Readonly<Record<`Auth/${AuthChange}`, { readonly header: Header }>> {
  readonly "KV/Range": {
    readonly header: Header;
    readonly kvs: readonly EtcdKeyValue[];
    readonly more: boolean;
    readonly count: string;
  };
  readonly "KV/Put": { readonly header: Header };
  readonly "KV/Txn": {
    readonly header: Header;
    readonly succeeded: boolean;
    readonly responses: readonly { readonly response_range?: EtcdRpcs["KV/Range"] }[];
  };
  readonly "KV/DeleteRange": { readonly header: Header; readonly deleted: string };
  readonly "Lease/LeaseGrant": { readonly ID: string; readonly TTL: string };
  readonly "Lease/LeaseRevoke": { readonly header: Header };
  readonly "Lease/LeaseTimeToLive": { readonly TTL: string; readonly grantedTTL: string };
  readonly "Lock/Lock": { readonly key: Buffer };
  readonly "Auth/AuthStatus": { readonly header: Header; readonly enabled: boolean };
  readonly "Auth/Authenticate": { readonly token: string };
  readonly "Auth/UserList": { readonly users: readonly string[] };
  readonly "Auth/UserGet": { readonly roles: readonly string[] };
  readonly "Auth/RoleList": { readonly roles: readonly string[] };
  readonly "Auth/RoleGet": { readonly perm: readonly EtcdPermission[] };
}

export interface WatchResponse {
  readonly header: Header;
  readonly canceled: boolean;
  readonly cancel_reason: string;
  readonly compact_revision: string;
  readonly events: readonly EtcdEvent[];
}

const PACKAGES: Readonly<Record<string, string>> = { Lock: "v3lockpb" };

/** Calls the API of etcd at a frontend, for a command. */
export class EtcdClient implements Disposable {
  readonly #connection: FrontendConnection;

  /** `address` is "host:port". `timeoutMs` limits each call, but not a watch. */
  constructor(address: string, timeoutMs: number, dialer: Dialer = PLAIN_DIALER) {
    this.#connection = new FrontendConnection(address, timeoutMs, dialer);
  }

  /** Rejects with RaftKvError. */
  async call<M extends keyof EtcdRpcs & string>(
    method: M,
    request: object,
    timeoutMs?: number,
  ): Promise<EtcdRpcs[M]> {
    try {
      return (await this.#connection.call(definitionOf(method), request, timeoutMs)) as EtcdRpcs[M];
    } catch (error) {
      if (!(error instanceof RaftKvError) || error.code !== "permissionDenied" || !method.startsWith("KV/"))
        throw error;
      // The error of etcd does not say whom it is about.
      const user = await callingUser(this.#connection);
      if (user === null) throw error;
      throw new RaftKvError(error.code, `${error.message}: no role of the user ${user} permits this`, {
        cause: error.cause,
      });
    }
  }

  /** Yields what a watch reports, until `signal` is aborted. Rejects with RaftKvError when the connection is lost. */
  watch(creation: object, signal: AbortSignal): AsyncGenerator<WatchResponse> {
    const request = { create_request: creation };
    const responses = this.#connection.stream(definitionOf("Watch/Watch"), request, signal);
    return responses as AsyncGenerator<WatchResponse>;
  }

  /** Renews a lease. Resolves to its seconds from now on; 0: it has ended. Rejects with RaftKvError. */
  async renew(id: string, signal: AbortSignal): Promise<number> {
    const rpc = definitionOf("Lease/LeaseKeepAlive");
    for await (const response of this.#connection.stream(rpc, { ID: id }, signal)) {
      return Number((response as { readonly TTL: string }).TTL);
    }
    throw new RaftKvError("unavailable", "interrupted");
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}

/** `name` is "Service/Method". proto-loader would describe all of etcd's messages first: a quarter of a command's time. */
function definitionOf(name: string): RpcDefinition {
  const [service = "", method = ""] = name.split("/");
  const fullName = `${PACKAGES[service] ?? "etcdserverpb"}.${service}`;
  const rpc = etcdSchema().lookupService(fullName).methods[method];
  const request = defined(rpc?.resolvedRequestType, `no RPC ${name}`);
  const response = defined(rpc?.resolvedResponseType, `no RPC ${name}`);
  return {
    path: `/${fullName}/${method}`,
    requestSerialize: (message) => Buffer.from(request.encode(request.fromObject(message)).finish()),
    responseDeserialize: (bytes) =>
      response.toObject(response.decode(bytes), { longs: String, enums: String, defaults: true }),
  };
}
