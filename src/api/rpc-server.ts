import { requireDefined } from "../base/assert.ts";
import { callTimeoutMs } from "../net/grpc/client/round-trips.ts";
import { createLogger } from "../base/observability/logger.ts";
import { OS_NETWORK } from "../net/dialing/os-network.ts";
import { resolveAndListen } from "../net/dialing/own-hosts.ts";
import type { HttpHandler } from "../net/grpc/http1/http1.ts";
import type { CallerClass } from "../net/grpc/server/connection-limit.ts";
import type { GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcServer, type GrpcServerOptions } from "../net/grpc/server/server.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import type { ServerTls } from "../net/grpc/tls/tls-port.ts";
import { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import type { RateGate } from "./limits/rate-gate.ts";
import { recordListenStart } from "../auth/cluster-secret.ts";
import { MAX_MESSAGE_BYTES, type ServiceName } from "../net/wire/definition.ts";
import type { PortGuard } from "../auth/guard.ts";
import { CLIENT_ADDRESS_HEADER, type CallWithCallerInfo } from "../auth/identity.ts";
import { METHODS, methodPathsWhere, RPC } from "../net/methods.ts";
import { MAX_ETCD_REQUEST_BYTES, MAX_CONFIGURABLE_REQUEST_BYTES } from "../net/wire/arguments.ts";
import type { MessageToSend, RpcTypes, ServiceRpcs } from "../net/wire/wire.ts";
import type { CallRecord } from "../net/grpc/server/call-record.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import {
  type Handler,
  type ServedMethod,
  isUrgentPeerMethod,
  serveUnary,
  serveYieldedResponses,
  type YieldingHandler,
  type CallPipelineDependencies,
} from "./calls/pipeline.ts";
import { MemoryBudget } from "../net/grpc/http2/memory-budget.ts";
import { memoryShareListeners, memoryShares } from "../base/process/memory-shares.ts";
import { ProcessLocal } from "../base/process/process-local.ts";
import { MemoryGauge } from "../base/process/memory-gauge.ts";

/** What a handler knows about its call besides the request. */
export interface CallContext extends CallWithCallerInfo {
  /** The milliseconds until the call's deadline, or null if it has no deadline. */
  readonly remainingMs: number | null;
  readonly record: CallRecord;
  readonly memory: Pick<ServerCall["memory"], "enterGate" | "keepInsideGate">;
}

/**
 * The handlers of a service, one per RPC. If a handler throws a RaftKvError or a GrpcError, the client gets a gRPC
 * error status. Any other error is a bug, and ends the process. The handler of a stream yields the responses, and its
 * `signal` aborts when the client is gone.
 */
export type Handlers<S extends ServiceName> = {
  // ReportRates is excluded, because its handler is registered by limits/rate-reports.ts. List is excluded, because
  // native/list-method.ts needs the whole ServerCall.
  readonly [
    M in keyof ServiceRpcs[S] as Exclude<M, "ReportRates" | "List">
  ]: ServiceRpcs[S][M] extends RpcTypes<infer Request, infer Response>
    ? M extends "StreamSnapshot" | "StreamBase"
      ? (
          request: Request,
          context: CallContext,
          signal: AbortSignal,
        ) => AsyncIterable<MessageToSend<Response>>
      : (request: Request, context: CallContext) => Promise<MessageToSend<Response>>
    : never;
};

const URGENT_PEER_METHOD_PATHS = methodPathsWhere(isUrgentPeerMethod);

const NATIVE_PATHS = methodPathsWhere(({ isNative }) => isNative);
const HEALTH_CHECK_PATHS = methodPathsWhere(
  ({ isNative, name, service }) => (isNative && name === "Status") || service === "Health",
);

/**
 * The limit on open calls per connection. It is high so that a client's watches cannot use up all streams and block its
 * writes. The memory budget limits how many calls are served at once.
 */
const MAX_OPEN_CALLS = 65_536;

/** The number of concurrent calls per connection that servers of every release accept. */
export const GUARANTEED_CALLS_PER_CONNECTION = 1000;

/** As in etcd, a request that exceeds its size limit by more than this is rejected by the transport with RESOURCE_EXHAUSTED. */
const GRPC_OVERHEAD_BYTES = 512 * 1024;

/** How long calls in flight may take to end when the server closes. */
const CLOSE_GRACE_MS = 500;

/**
 * How long `drain` waits for unary calls if the members are near each other. It must stay below 3 s, because a frontend
 * kills a server on its machine 3 s after sending it SIGTERM.
 */
const DRAIN_TIMEOUT_MS = 1500;

/** The shorter grace period after `drain`, when only final responses and errors remain to be sent. */
const SHUTDOWN_GRACE_AFTER_DRAIN_MS = 100;

export type GrpcListener = Pick<GrpcServer, "serve" | "listen" | "drain" | "disconnectClients" | "close">;
export type GrpcServerFactory = (options: GrpcServerOptions) => GrpcListener;

class HostResolvingGrpcServer extends GrpcServer {
  override listen(hosts: readonly string[], port: number): Promise<number> {
    return resolveAndListen(OS_NETWORK, hosts, createLogger("server"), (addresses) =>
      super.listen(addresses, port),
    );
  }
}

export const newGrpcServer: GrpcServerFactory = (options) => new HostResolvingGrpcServer(options);

function newMemoryBudget(): MemoryBudget {
  const { trafficBytes, openStreamBytes, limitBytes } = memoryShares.get();
  const gauge = limitBytes === Infinity ? null : new MemoryGauge(limitBytes);
  return new MemoryBudget(trafficBytes, undefined, openStreamBytes, gauge);
}

/** The budget that all ports of a member or a frontend share. */
export const processMemoryBudget = new ProcessLocal(() => {
  const budget = newMemoryBudget();
  memoryShareListeners.get().add(({ trafficBytes, openStreamBytes, limitBytes }) => {
    budget.gauge?.changeLimit(limitBytes);
    budget.resize(trafficBytes, openStreamBytes);
  });
  return budget;
});

export interface RpcServerOptions {
  /** Creates the gRPC server. The default serves HTTP/2 over sockets. */
  readonly transport?: GrpcServerFactory;
  /** Answers requests that are not gRPC. */
  readonly http?: HttpHandler;
  readonly onClientRefused?: (client: string, reason: string) => void;
  /** Called when the server closes a connection because its client misbehaved or holds too much memory. */
  readonly onConnectionDropped?: (client: string, reason: string) => void;
  readonly guard?: Pick<PortGuard, "admit"> | null;
  /** The port's TLS settings. By default it serves plaintext. */
  readonly tls?: ServerTls | null;
  /** The queue that spreads client calls over event loop turns. By default the server creates its own. */
  readonly queue?: FairScheduler;
  /** By default the server has a budget of its own, as large as `processMemoryBudget`. */
  readonly memoryBudget?: MemoryBudget;
  /** The size limit of a request to etcd's API. */
  readonly maxRequestBytes?: number;
  /** Applies rate limits to calls. */
  readonly gate?: RateGate | null;
  readonly access?: CallPipelineDependencies["access"];
  readonly machine?: CallPipelineDependencies["machine"];
  /** Whether this is a client port, which does not serve the methods that only members call. */
  readonly isForClients?: boolean;
  /** Called when a call begins. Returns a callback for its final status. */
  readonly onCallStarted?: (path: string, call: ServerCall) => (status: number) => void;
}

/** Serves RPCs of raft.proto on a set of addresses, and other HTTP requests on the same port. */
export class RpcServer {
  readonly #methods = new Map<string, GrpcMethodImplementation>();
  readonly queue: FairScheduler;
  readonly #pipelineDependencies: CallPipelineDependencies;
  readonly #isClientPort: boolean;
  readonly #server: GrpcListener;
  readonly #rateGate: RateGate | null;
  #closeGraceMs = CLOSE_GRACE_MS;

  /**
   * `onClientRefused` is called with the client's address and the reason when TLS prevents a connection. Without a `guard`,
   * all calls are allowed.
   */
  constructor({
    transport = newGrpcServer,
    http,
    onClientRefused,
    onConnectionDropped,
    guard = null,
    gate = null,
    access,
    machine,
    isForClients = false,
    tls = null,
    onCallStarted,
    maxRequestBytes = MAX_ETCD_REQUEST_BYTES,
    queue = new FairScheduler(),
    memoryBudget = newMemoryBudget(),
  }: RpcServerOptions = {}) {
    this.queue = queue;
    this.#rateGate = gate;
    this.#pipelineDependencies = { queue, access, machine, guard };
    this.#isClientPort = isForClients;
    this.#server = transport({
      tls,
      ...(onClientRefused === undefined ? {} : { onClientRefused }),
      ...(guard === null ? {} : { authorize: (call, path) => void guard.admit(call, path, true) }),
      ...(onCallStarted === undefined ? {} : { onCallStarted }),
      ...(onConnectionDropped === undefined ? {} : { onConnectionDropped }),
      scheduler: this.queue,
      memoryBudget,
      proxyHeader: CLIENT_ADDRESS_HEADER,
      isHighPriorityMethod: (path) => URGENT_PEER_METHOD_PATHS.has(path),
      classifyCaller: classifyAsMemberProbeOrClient,
      methods: this.#methods,
      http: http ?? (() => new Response(null, { status: 404 })),
      // The HTTP body limit must fit the largest request after base64 encoding.
      maxBodyBytes: 2 * (maxRequestBytes + GRPC_OVERHEAD_BYTES),
      maxMessageBytes: (path) => {
        if (!NATIVE_PATHS.has(path)) return maxRequestBytes + GRPC_OVERHEAD_BYTES;
        return METHODS.get(path)?.peer === "commands"
          ? MAX_CONFIGURABLE_REQUEST_BYTES + MAX_MESSAGE_BYTES
          : MAX_MESSAGE_BYTES;
      },
      maxCallsPerConnection: MAX_OPEN_CALLS,
    });
  }

  addService<S extends ServiceName>(name: S, handlers: Partial<Handlers<S>>): void {
    const declared: Readonly<Record<string, MethodDeclaration>> = RPC[name];
    for (const [method, handler] of Object.entries(handlers)) {
      const rpc = requireDefined(declared[method], `no RPC ${name}.${method}`);
      this.addMethods([
        rpc.stream === undefined
          ? serveUnary(this.#pipelineDependencies, rpc, handler as Handler<unknown>)
          : serveYieldedResponses(this.#pipelineDependencies, rpc, handler as YieldingHandler<unknown>),
      ]);
    }
  }

  addMethods(methods: Iterable<ServedMethod>): void {
    for (const [path, method] of methods) {
      const rpc = requireDefined(METHODS.get(path), `net/methods.ts has no row for ${path}`);
      if (this.#isClientPort && rpc.peer !== undefined) continue;
      this.#methods.set(path, this.#rateGate?.wrapWithRateLimits(path, method, this.queue) ?? method);
    }
  }

  /** Returns the paths of the declared methods that have no handler. */
  pathsWithoutHandler(): readonly string[] {
    return [...METHODS.keys()].filter((path) => !this.#methods.has(path));
  }

  /** Serves a connection that did not come from the listening socket, such as an in-memory connection. */
  serve(connection: ByteStream): void {
    this.#server.serve(connection);
  }

  /** Listens on all `hosts`, and resolves to the bound port. */
  async listen(hosts: readonly string[], port: number): Promise<number> {
    const chosen = await this.#server.listen(hosts, port);
    recordListenStart(chosen);
    return chosen;
  }

  /**
   * Tells clients to reconnect to another member, and resolves when their in-flight calls have finished. Peers are
   * served until `close`.
   */
  drain(roundTripMs: number = 0): Promise<void> {
    this.#closeGraceMs = SHUTDOWN_GRACE_AFTER_DRAIN_MS;
    return this.#server.drain(CLOSE_GRACE_MS, callTimeoutMs(DRAIN_TIMEOUT_MS, roundTripMs));
  }

  disconnectClients(why: string): void {
    this.#server.disconnectClients(why);
  }

  /** Refuses new calls, and aborts any in-flight calls that do not finish within a short grace period. */
  close(): Promise<void> {
    return this.#server.close(this.#closeGraceMs);
  }
}

function classifyAsMemberProbeOrClient(path: string): CallerClass {
  const row = METHODS.get(path);
  // A port accepts a few connections beyond its limit, and may evict them later, unless they are classified as
  // "member". Only Raft RPCs count for that. Some other peer RPCs need no credentials, so any client could call one to
  // avoid eviction.
  if (row?.requiredPrivilege === "raft") return "member";
  return row?.peer !== undefined || HEALTH_CHECK_PATHS.has(path) ? "probe" : "client";
}
