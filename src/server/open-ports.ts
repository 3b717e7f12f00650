/**
 * Manages a member's listening ports. Once opened, a port stays open until the member stops (rule P22). Each startup
 * stage only replaces the port's RPC handlers, for both new and existing connections.
 *
 *   waiting     The member has no usable files yet (lifecycle/steps/new-server.ts). It answers health checks and peers.
 *   starting    The member has created its services (ports.ts), and is looking for its leader.
 *   ready       The member serves clients.
 *
 * As in etcd, a client's call is queued until the member is ready, and is authorized only then. A member with intact
 * files skips the first two stages: it is ready as soon as its ports open, even without a leader. The exception is its
 * first start from a copy of its files (lifecycle/steps/copied-member.ts).
 */
import {
  processMemoryBudget,
  RpcServer,
  type GrpcListener,
  type RpcServerOptions,
} from "../api/rpc-server.ts";
import { requireDefined } from "../base/assert.ts";
import { MULTIPLEXED_HEADER } from "../net/grpc/multiplexing.ts";
import { DeferredCall } from "../net/grpc/server/held-call.ts";
import type { CallHandler, GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import { routeObserveAndAuthorizeCall, type GrpcServerOptions } from "../net/grpc/server/server.ts";
import { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import { methodPathsWhere } from "../net/methods.ts";
import type { ClientGate } from "./client-gate.ts";
import type { OperatingSystem } from "./system.ts";

/**
 * The longest that a call at a client port is queued while the member starts. A limit is needed because an HTTP/1
 * client that has given up looks like one that still waits.
 */
const CLIENT_PORT_MAX_QUEUE_MS = 30_000;
/**
 * The same limit for the peer port, which clients can call too. It is short, because a client that has connected
 * successfully does not try another member until its call fails.
 */
const PEER_PORT_MAX_QUEUE_MS = 2000;
/**
 * While the member starts, a call is queued for at most this fraction of its timeout, so that the client gets an error
 * before it times out. The error tells the client that the call had no effect, which a timeout would not.
 */
const MAX_QUEUE_WAIT_TO_TIMEOUT_RATIO = 0.8;

const RPC_PATHS_QUEUED_UNTIL_READY = methodPathsWhere(({ isNative, service, name }) =>
  isNative ? service === "FrontEnd" && name !== "Status" : service !== "Health",
);

type StartupStage = "waiting" | "starting" | "ready";

interface ListenAddress {
  readonly hosts: readonly string[];
  readonly port: number;
}

export class ListeningPorts {
  readonly #system: OperatingSystem;
  readonly #ports = new Map<string, ListeningPort>();

  constructor(system: OperatingSystem) {
    this.#system = system;
  }

  /** Whether client calls are being queued because the member is not ready yet. */
  get isQueueingCalls(): boolean {
    return this.#ports.values().some((port) => port.isQueueingCalls);
  }

  /**
   * Returns the peer or client port with index `position`, and creates it if necessary. Ports are not keyed by port
   * number, because several may be configured as port 0.
   */
  getOrCreatePort(kind: "peer" | "client", position: number): ListeningPort {
    return this.#ports.getOrInsertComputed(
      `${kind} ${position}`,
      () => new ListeningPort(this.#system, kind === "client"),
    );
  }

  /** Serves the client calls that were queued during the start, and stops queueing new ones. */
  releaseQueuedCalls(): void {
    for (const port of this.#ports.values()) port.releaseQueuedCalls();
  }

  async close(): Promise<void> {
    const ports = [...this.#ports.values()];
    this.#ports.clear();
    await Promise.all(ports.map((port) => port.close()));
  }
}

export class ListeningPort {
  /** The queue that schedules this port's connections and calls. */
  readonly callQueue: FairScheduler;
  readonly #system: OperatingSystem;
  readonly #isForClients: boolean;
  readonly #optionsByServer = new WeakMap<RpcServer, GrpcServerOptions>();
  /** The calls that are queued until the member is ready, each as a function that resumes it. */
  readonly #queuedCalls = new Set<() => void>();
  readonly #servicesReady = Promise.withResolvers<void>();
  #stage: StartupStage = "ready";
  #currentServer: { readonly server: RpcServer; readonly options: GrpcServerOptions } | null = null;
  #grpcListener: GrpcListener | null = null;
  #boundPort: Promise<number> | null = null;

  constructor(system: OperatingSystem, isForClients: boolean) {
    this.#system = system;
    this.callQueue = new FairScheduler(system.tuning.callQueueClock);
    this.#isForClients = isForClients;
  }

  get isQueueingCalls(): boolean {
    return this.#stage !== "ready";
  }

  /**
   * Creates an RPC server to pass to `serve`. Each startup stage has its own RPC server, but they share one listener.
   * The listener keeps the TLS settings and limits of the first server.
   */
  newServer(options: RpcServerOptions, gate: ClientGate | null = null): RpcServer {
    const shared: GrpcListener = {
      serve: (connection) => this.#grpcListener?.serve(connection),
      listen: (hosts, port) =>
        requireDefined(this.#grpcListener, "the port has a server").listen(hosts, port),
      drain: async (streamsMs, unaryMs) => this.#grpcListener?.drain(streamsMs, unaryMs),
      close: async (graceMs) => this.#grpcListener?.close(graceMs),
    };
    const given: GrpcServerOptions[] = [];
    const transport = (grpcOptions: GrpcServerOptions): GrpcListener => {
      given.push(
        gate === null ? grpcOptions : { ...grpcOptions, methods: gate.wrapMethodsToWaitAtGate(grpcOptions) },
      );
      return shared;
    };
    const server = new RpcServer({
      ...options,
      queue: this.callQueue,
      memoryBudget: processMemoryBudget.get(),
      transport,
    });
    this.#optionsByServer.set(server, requireDefined(given[0], "a server creates its transport"));
    return server;
  }

  /**
   * Routes all further calls to `server`, and opens the port if necessary. Resolves to the bound port number, or
   * rejects if the port cannot be opened.
   */
  serve(
    server: RpcServer,
    { hosts, port }: ListenAddress,
    stage: Exclude<StartupStage, "ready">,
  ): Promise<number> {
    const options = requireDefined(this.#optionsByServer.get(server), "the server was made for this port");
    this.#currentServer = { server, options };
    if (stage === "waiting" || this.isQueueingCalls) this.#stage = stage;
    if (stage === "starting") this.#servicesReady.resolve();
    this.#grpcListener ??= this.#system.newGrpcServer(
      this.isQueueingCalls ? this.#delegatingServerOptions(options) : options,
    );
    this.#boundPort ??= server.listen(hosts, port);
    return this.#boundPort;
  }

  releaseQueuedCalls(): void {
    this.#stage = "ready";
    for (const release of this.#queuedCalls) release();
  }

  async close(): Promise<void> {
    this.releaseQueuedCalls();
    await this.#currentServer?.server.close();
  }

  get #options(): GrpcServerOptions {
    return requireDefined(this.#currentServer, "the port has a server").options;
  }

  /** Returns options that pass each request to the RPC server that was most recently given to `serve`. */
  #delegatingServerOptions(first: GrpcServerOptions): GrpcServerOptions {
    return {
      ...first,
      // Delay the handshake until the services exist, so that gRPC clients keep waiting or use another member, as with
      // etcd.
      ...(this.#isForClients && { deferHandshakesUntil: this.#servicesReady.promise }),
      http: (request) => this.#options.http(request),
      methods: {
        get: (path) =>
          this.isQueueingCalls ? this.#methodWithQueueing(path) : this.#options.methods.get(path),
      },
      onCallStarted: (path, call) =>
        this.#shouldQueue(call, path) ? null : (this.#options.onCallStarted?.(path, call) ?? null),
      authorize: (call, path) => {
        if (!this.isQueueingCalls || !RPC_PATHS_QUEUED_UNTIL_READY.has(path))
          this.#options.authorize?.(call, path);
      },
    };
  }

  #methodWithQueueing(path: string): GrpcMethodImplementation | undefined {
    const method = this.#options.methods.get(path);
    return (
      method && ((call) => (this.#shouldQueue(call, path) ? this.#queueUntilReady(call, path) : method(call)))
    );
  }

  /**
   * Returns whether a call must be queued until the member is ready. Client calls are queued.
   *
   * Until the real services exist (stage "waiting"), multiplexed streams are queued too. A stream is long-lived and
   * carries many calls. If it were accepted now, it would keep the temporary handlers after the member has started.
   * Queueing the stream blocks nobody, because the caller sends each call separately in the meantime.
   */
  #shouldQueue(call: ServerCall, path: string): boolean {
    if (!this.isQueueingCalls) return false;
    return (
      RPC_PATHS_QUEUED_UNTIL_READY.has(path) ||
      (this.#stage === "waiting" && call.header(MULTIPLEXED_HEADER) !== null)
    );
  }

  #queueUntilReady(call: ServerCall, path: string): CallHandler {
    const forget = (): void => {
      timer?.cancel();
      this.#queuedCalls.delete(release);
    };
    const held = new DeferredCall(call, forget);
    const release = (): void => {
      forget();
      held.dispatchTo(() => routeObserveAndAuthorizeCall(this.#options, call, path)(call));
    };
    const limitMs = this.#isForClients ? CLIENT_PORT_MAX_QUEUE_MS : PEER_PORT_MAX_QUEUE_MS;
    const holdMs = Math.min(
      limitMs,
      Math.floor((call.remainingMs ?? Infinity) * MAX_QUEUE_WAIT_TO_TIMEOUT_RATIO),
    );
    const timer = RPC_PATHS_QUEUED_UNTIL_READY.has(path)
      ? this.#system.clock.setTimer(holdMs, release)
      : null;
    this.#queuedCalls.add(release);
    return held;
  }
}
