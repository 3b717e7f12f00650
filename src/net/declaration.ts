/** Types and helpers for the table of RPC methods in methods.ts. */
import {
  KEYLESS_SPEC,
  type RequestSpec,
  type PlaceholderForGeneratedType,
} from "./requests/request-format.ts";
import type { MethodNames, RpcTypes } from "./wire/wire.ts";
import type { DecodedProtobuf } from "./wire/etcd-codec.ts";
import type { Services } from "../../proto/index.ts";

/** The privilege class of a method. auth/call-rights.ts defines who may call each class. */
export type PrivilegeClass = "open" | "keys" | "history" | "cluster" | "raft";

/** How a frontend serves a method (frontend/etcd-routes.ts). */
export type FrontendRoute =
  /** Sent to the leader with retry ids, so that a retried write takes effect only once. */
  | "write"
  | "read"
  /** Sent to the leader. If there is no leader, any member may answer. */
  | "localRead"
  /** The request's fields decide whether the call is a "read", a "localRead" or a "write". */
  | "byRequest"
  /**
   * The call waits at the leader, as etcd's Lock and Campaign do. If the leader changes, the frontend repeats the call
   * at the new leader, and the client keeps its place among the waiters.
   */
  | "queued"
  /** One request with a finite stream of responses, which any member may send. */
  | "stream"
  /** The frontend has a dedicated handler for the method. */
  | "own";

/** The slot of the gate (grpc/gate.ts) that a method's work needs. */
export type SlotKind =
  /** The work does not depend on the size of the store. A long answer still takes a slot while it is encoded. */
  | "none"
  /** The size is known only once the handler has chosen a revision or a batch, so the handler enters the gate. */
  | "inHandler"
  | SlotKindOfPipeline;

/** The pipeline takes these slots before the handler runs. api/calls/slots.ts has their sizes. */
export type SlotKindOfPipeline =
  | "page"
  | "journal"
  | "etcdSnapshot"
  | "snapshotChunk"
  | "snapshotTransfer"
  | "stateHash"
  | "indexHash"
  | "historyHash"
  | "leaseKeys"
  | "leaseIds"
  | "leaseCopies";

/** The point in a call at which a member checks the caller's permissions. */
type PermissionCheckTiming =
  /** Checked before the request is read. This is the default for methods that access no keys. */
  | "atStart"
  /**
   * Checked after the member has applied every acknowledged write, so the permissions are current. This is the default
   * for methods that access keys.
   */
  | "linearizable"
  /**
   * The handler checks permissions itself, through StoreAccess. This saves a write the ReadIndex round trip of
   * "linearizable": the leader refuses the write if permissions may have changed since the check.
   */
  | "inHandler";

/**
 * Optional properties of a method. By default, its calls are checked for permissions, rate-limited, and counted in the
 * per-client load statistics.
 */
interface MethodTraits {
  readonly check?: Exclude<PermissionCheckTiming, "atStart">;
  /** Rate limits do not apply, although the method accesses keys. Set it on methods that release a lock or only wait. */
  readonly isExemptFromRateLimits?: true;
  /**
   * Excluded from the per-client load statistics. A member passes this call on to its peers, which would otherwise
   * count that member as a client.
   */
  readonly isOmittedFromClientLoad?: true;
  /** The handler keeps no reference to the request after responding, so its buffer can be reused. */
  readonly allowsRequestBufferReuse?: true;
  /**
   * Marks a peer-only method, which client ports do not serve.
   * - "queued": scheduled like a client call.
   * - "urgent": served at once, so that client load cannot delay heartbeats.
   * - "commands": like "urgent", but accepts larger messages, because the sender may have a higher request size limit.
   */
  readonly peer?: "queued" | "urgent" | "commands";
  /**
   * Callers omit the grpc-timeout header. This saves time on frequent calls, and lets a caller extend its deadline. The
   * server does not need the header, because it never queues these calls.
   */
  readonly hidesTimeout?: true;
  /** The response may take any time to arrive, as long as it keeps arriving (rule R12). */
  readonly hasLargeResponse?: true;
  /** The server may dial another process and commit entries before it answers, so a far caller waits longer for it. */
  readonly dialsOthers?: true;
  /**
   * Calls share one stream (grpc/multiplexing.ts) and carry no deadline. Set this on peer methods that are called for
   * every heartbeat, read or write.
   */
  readonly isMultiplexed?: true;
  readonly stream?: "server" | "bidi";
  /** A call may block indefinitely. */
  readonly mayBlockIndefinitely?: true;
  /**
   * Excluded from latency metrics, because the method waits for a lock, process or transfer. Alert rules written for
   * etcd would mistake those waits for slow requests.
   */
  readonly isOmittedFromLatencyMetrics?: true;
  /**
   * Any request may produce a large response, so the server reserves extra memory for every call
   * (api/etcd/kv/answer-size.ts).
   */
  readonly mayHaveLargeResponse?: true;
  /** The method can be retried safely, although its `FrontendRoute` is not "read" or "localRead". */
  readonly isSafeToRetry?: true;
}

interface MethodSpec<Request> extends Omit<MethodTraits, "check"> {
  readonly requiredPrivilege: PrivilegeClass;
  readonly format: RequestSpec<Request>;
  readonly slot: SlotKind;
  readonly check: PermissionCheckTiming;
  /**
   * How a frontend routes the method; absent if frontends do not route it. Routing checks no permissions: the method's
   * handler or the receiving member does that.
   */
  readonly frontend?: FrontendRoute;
  /** The method's paths in the JSON gateway, after "/v3/". */
  readonly jsonGatewayPaths: readonly string[];
}

export interface MethodDeclaration<Request = unknown> extends MethodSpec<Request> {
  /** The gRPC path: "/package.Service/Method". */
  readonly path: string;
  /** The service name, without its package. */
  readonly service: string;
  readonly name: string;
  /** Whether the method belongs to RaftKV's own API (raft.proto). */
  readonly isNative: boolean;
}

export function declareRpc<Request>(
  rights: PrivilegeClass,
  format: RequestSpec<Request>,
  slot: SlotKind,
  frontend: FrontendRoute | null,
  json: readonly string[],
  traits: MethodTraits = {},
): MethodSpec<Request> {
  const check = traits.check ?? (format.keys === undefined ? "atStart" : "linearizable");
  return {
    ...traits,
    requiredPrivilege: rights,
    format,
    slot,
    check,
    jsonGatewayPaths: json,
    ...(frontend !== null && { frontend }),
  };
}

/** Declares a method of etcd's API. Its handler checks permissions itself, to report errors in the same order as etcd. */
export const declareEtcdRpc: typeof declareRpc = (rights, format, slot, frontend, json, traits) =>
  declareRpc(rights, format, slot, frontend, json, { check: "inHandler", ...traits });

/** Declares a method that only members call. It takes no slot, so that clients cannot hold it up. */
export function declarePeerRpc(
  peer: NonNullable<MethodTraits["peer"]>,
  traits: MethodTraits = {},
): MethodSpec<PlaceholderForGeneratedType> {
  return declareRpc("raft", KEYLESS_SPEC, "none", null, [], { ...traits, peer });
}

type DeclaredMethods<Name, Rows> = {
  readonly [M in keyof Rows]: Rows[M] extends MethodSpec<infer Request>
    ? MethodDeclaration<
        [Request] extends [PlaceholderForGeneratedType] ? ProtobufRequestOf<Name, M> : Request
      >
    : never;
};

/**
 * The type of a method's request after the server has decoded it with the protobuf schema. For a service without a
 * schema, it is the raw bytes.
 */
type ProtobufRequestOf<Name, M> = Name extends keyof Services
  ? Services[Name][M & keyof Services[Name]] extends RpcTypes<infer Request, unknown>
    ? Name extends `raft.${string}`
      ? Request
      : DecodedProtobuf<Request>
    : never
  : Buffer;

/** Method names by service, plus gRPC's own services, which have no generated types. */
type MethodNamesByService = MethodNames & {
  readonly "grpc.health.v1.Health": "Check" | "Watch";
  readonly "grpc.reflection.v1.ServerReflection": "ServerReflectionInfo";
  readonly "grpc.reflection.v1alpha.ServerReflection": "ServerReflectionInfo";
};

/** Declares a service. The compiler checks that `rows` has an entry for every method in the service's .proto file. */
export function declareService<
  Name extends keyof MethodNamesByService,
  Rows extends Readonly<Record<MethodNamesByService[Name], MethodSpec<unknown>>>,
>(fullName: Name, rows: Rows): DeclaredMethods<Name, Rows> {
  const common = { service: fullName.split(".").at(-1), isNative: fullName.startsWith("raft.") };
  const methods = Object.entries<MethodSpec<unknown>>(rows).map(([name, row]) => [
    name,
    { ...row, ...common, name, path: `/${fullName}/${name}` },
  ]);
  return Object.fromEntries(methods) as DeclaredMethods<Name, Rows>;
}
