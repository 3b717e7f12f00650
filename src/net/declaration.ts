/** What the declaration of a method says. The declarations are in methods.ts. */
import { NO_KEYS, type RequestFormat, type BySchema } from "./requests/request-format.ts";
import type { MethodNames, RpcTypes } from "./wire/wire.ts";
import type { Decoded } from "./wire/etcd-codec.ts";
import type { Services } from "../../proto/index.ts";

/** auth/call-rights.ts says which callers each of these admits. */
export type Kind = "open" | "keys" | "history" | "cluster" | "raft";

/** How a frontend serves a method (frontend/etcd-routes.ts). */
export type FrontendRoute =
  /** Goes to the leader with ids, so that a repetition takes effect once. */
  | "write"
  | "read"
  /** Any member may answer, if there is no leader. */
  | "localRead"
  /** One of the three above, depending on the request. */
  | "byRequest"
  /** Waits for its turn at the leader, and keeps its place at the next one. */
  | "queued"
  /** Has a handler of its own. */
  | "own";

/** When a member checks the rights of a caller. */
type RightsCheck =
  /** Before the request is read. The default without keys. */
  | "atStart"
  /** With the rights to its keys, once the member has applied every acknowledged write. The default with keys. */
  | "linearizable"
  /** The handler does it through StoreAccess, which spares a write that round trip. */
  | "inHandler";

/** What most methods leave out. No default exempts a method from rights, rates or the accounting. */
interface Traits {
  readonly check?: Exclude<RightsCheck, "atStart">;
  /** No rate delays it, although it has keys: it frees a lock, or only waits. */
  readonly unrated?: true;
  /** The accounting leaves it out: a member passes it on to all others, where it would appear as a client. */
  readonly uncounted?: true;
  /** Nothing refers to its request after the answer, so another call may get the buffer. */
  readonly borrowsRequest?: true;
  /**
   * Only members call it, and ports for clients do not have it. "queued" waits for its turn like a client's call. "urgent" is served at
   * once, so that a flood of clients delays no heartbeat. "commands" is urgent, and must hold whatever another member has admitted,
   * whose limit may be higher.
   */
  readonly peer?: "queued" | "urgent" | "commands";
  /** It waits in no queue, and is frequent or has a deadline that moves, so its caller sends no deadline. */
  readonly hidesTimeout?: true;
  /** Members call it with every heartbeat, read or write, so its calls share a stream (grpc/multiplexing.ts). They have no deadline there. */
  readonly isMultiplexed?: true;
  readonly stream?: "server" | "bidi";
  /** It can wait without end. */
  readonly endless?: true;
  /** It waits by design: for a lock, a process or a transfer of data. Its time would raise etcd's alert for slow requests. */
  readonly untimed?: true;
  /** Any request may have a large answer (api/etcd/kv/answer-size.ts). */
  readonly largeAnswer?: true;
  /** Its outcome is never in doubt, although its route is not "read" or "localRead". */
  readonly isSafeToRetry?: true;
}

interface Row<Request> extends Omit<Traits, "check"> {
  readonly rights: Kind;
  readonly format: RequestFormat<Request>;
  readonly check: RightsCheck;
  /** Absent: a frontend does not serve it. Its guard leaves the rights to the handler, or to the member that gets the call. */
  readonly frontend?: FrontendRoute;
  /** Its paths in the JSON gateway, after "/v3/". */
  readonly json: readonly string[];
}

export interface Declaration<Request = unknown> extends Row<Request> {
  /** "/package.Service/Method" */
  readonly path: string;
  /** Without the package. */
  readonly service: string;
  readonly name: string;
  /** Whether raft.proto has it. */
  readonly isNative: boolean;
}

export function rpc<Request>(
  rights: Kind,
  format: RequestFormat<Request>,
  frontend: FrontendRoute | null,
  json: readonly string[],
  traits: Traits = {},
): Row<Request> {
  const check = traits.check ?? (format.keys === undefined ? "atStart" : "linearizable");
  return { ...traits, rights, format, check, json, ...(frontend !== null && { frontend }) };
}

/** The handlers of etcd's API check the rights themselves, because clients see the order of their errors. */
export const etcdRpc: typeof rpc = (rights, format, frontend, json, traits) =>
  rpc(rights, format, frontend, json, { check: "inHandler", ...traits });

export function betweenMembers(peer: NonNullable<Traits["peer"]>, traits: Traits = {}): Row<BySchema> {
  return rpc("raft", NO_KEYS, null, [], { ...traits, peer });
}

type Declared<Name, Rows> = {
  readonly [M in keyof Rows]: Rows[M] extends Row<infer Request>
    ? Declaration<[Request] extends [BySchema] ? GeneratedRequest<Name, M> : Request>
    : never;
};

/** The request of a method as the pipeline decodes it by the schema. A service without a schema gets the bytes. */
type GeneratedRequest<Name, M> = Name extends keyof Services
  ? Services[Name][M & keyof Services[Name]] extends RpcTypes<infer Request, unknown>
    ? Name extends `raft.${string}`
      ? Request
      : Decoded<Request>
    : never
  : Buffer;

/** gRPC's own service is not in proto/. */
type Names = MethodNames & { readonly "grpc.health.v1.Health": "Check" | "Watch" };

/** Every method of the service in its .proto file needs a row. */
export function service<Name extends keyof Names, Rows extends Readonly<Record<Names[Name], Row<unknown>>>>(
  fullName: Name,
  rows: Rows,
): Declared<Name, Rows> {
  const common = { service: fullName.split(".").at(-1), isNative: fullName.startsWith("raft.") };
  const methods = Object.entries<Row<unknown>>(rows).map(([name, row]) => [
    name,
    { ...row, ...common, name, path: `/${fullName}/${name}` },
  ]);
  return Object.fromEntries(methods) as Declared<Name, Rows>;
}
