/**
 * Manages a member's listening ports. Once opened, a port stays open until the member stops (rule P22). Each startup
 * stage only replaces the port's RPC handlers, for both new and existing connections.
 *
 *   waiting     The member has no usable files yet (lifecycle/steps/new-server.ts). It answers health checks and peers.
 *   starting    The member has created its services (ports.ts), and is looking for its leader.
 *   ready       The member serves clients.
 *
 * As in etcd, a client's call is queued until the member is ready, and is judged only then (auth/admit.ts). A member with intact
 * files skips the first two stages: it is ready as soon as its ports open, even without a leader. The exception is its
 * first start from a copy of its files (lifecycle/steps/copied-member.ts).
 */
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import { declarePendingWork } from "../base/process/pending-work.ts";
import {
  processMemoryBudget,
  RpcServer,
  type GrpcListener,
  type RpcServerOptions,
} from "../api/rpc-server.ts";
import type { PortGuard } from "../auth/guard.ts";
import { requireDefined } from "../base/assert.ts";
import { MULTIPLEXED_HEADER } from "../net/grpc/multiplexing.ts";
import { DeferredCall } from "../net/grpc/server/held-call.ts";
import type { CallHandler, ServerCall } from "../net/grpc/server/server-call.ts";
import { routeObserveAndAuthorizeCall, type GrpcServerOptions } from "../net/grpc/server/server.ts";
import { FairScheduler } from "../net/grpc/server/turn-queue.ts";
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

type StartupStage = "waiting" | "starting" | "ready";

interface GuardedServer {
  readonly server: RpcServer;
  readonly options: GrpcServerOptions;
  readonly guard: PortGuard;
}

interface ListenAddress {
  readonly hosts: readonly string[];
  readonly port: number;
}

export class ListeningPorts {
  readonly #system: OperatingSystem;
  readonly #onPeerConnection: (socket: ByteStream) => void;
  readonly #ports = new Map<string, ListeningPort>();

  constructor(system: OperatingSystem, onPeerConnection: (socket: ByteStream) => void = () => {}) {
    this.#onPeerConnection = onPeerConnection;
    this.#system = system;
  }

  /** Whether client calls are being queued because the member is not ready yet. */
  get isQueueingCalls(): boolean {
    for (const port of this.#ports.values()) if (port.isQueueingCalls) return true;
    return false;
  }

  /**
   * Returns the peer or client port with index `position`, and creates it if necessary. Ports are not keyed by port
   * number, because several may be configured as port 0.
   */
  getOrCreatePort(kind: "peer" | "client", position: number): ListeningPort {
    return this.#ports.getOrInsertComputed(
      `${kind} ${position}`,
      () => new ListeningPort(this.#system, kind === "client", this.#onPeerConnection),
    );
  }

  /** Judges the queued calls again, after a change of the member's stage. */
  retryQueuedCalls(): void {
    for (const port of this.#ports.values()) port.retryQueuedCalls();
  }

  /** Ends the start: client calls are no longer queued because of it. */
  releaseQueuedCalls(): void {
    for (const port of this.#ports.values()) port.becomeReady();
    this.retryQueuedCalls();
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
  readonly #onPeerConnection: (socket: ByteStream) => void;
  readonly #servers = new WeakMap<RpcServer, GuardedServer>();
  /** The queued calls, each as a function that resumes it unless it must wait longer. */
  readonly #queuedCalls = new Set<() => void>();
  readonly #servicesReady = Promise.withResolvers<void>();
  #stage: StartupStage = "ready";
  #currentServer: GuardedServer | null = null;
  #grpcListener: GrpcListener | null = null;
  #boundPort: Promise<number> | null = null;

  constructor(
    system: OperatingSystem,
    isForClients: boolean,
    onPeerConnection: (socket: ByteStream) => void,
  ) {
    this.#onPeerConnection = onPeerConnection;
    this.#system = system;
    this.callQueue = new FairScheduler(system.tuning.callQueueClock);
    this.#isForClients = isForClients;
    declarePendingWork("calls that are held at a port", () => this.#queuedCalls.size);
  }

  get isQueueingCalls(): boolean {
    return this.#stage !== "ready";
  }

  /**
   * Creates an RPC server to pass to `serve`. Each startup stage has its own RPC server, but they share one listener.
   * The listener keeps the TLS settings and limits of the first server.
   */
  newServer(options: RpcServerOptions & { readonly guard: PortGuard }): RpcServer {
    const shared: GrpcListener = {
      serve: (connection) => this.#grpcListener?.serve(connection),
      listen: (hosts, port) =>
        requireDefined(this.#grpcListener, "the port has a server").listen(hosts, port),
      drain: async (streamsMs, unaryMs) => this.#grpcListener?.drain(streamsMs, unaryMs),
      disconnectClients: (why) => this.#grpcListener?.disconnectClients(why),
      close: async (graceMs) => this.#grpcListener?.close(graceMs),
    };
    const given: GrpcServerOptions[] = [];
    const transport = (grpcOptions: GrpcServerOptions): GrpcListener => {
      given.push(grpcOptions);
      return shared;
    };
    const server = new RpcServer({
      ...options,
      queue: this.callQueue,
      memoryBudget: processMemoryBudget.get(),
      transport,
    });
    const grpcOptions = requireDefined(given[0], "a server creates its transport");
    this.#servers.set(server, { server, options: grpcOptions, guard: options.guard });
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
    this.#currentServer = requireDefined(this.#servers.get(server), "the server was made for this port");
    if (stage === "waiting" || this.isQueueingCalls) this.#stage = stage;
    if (stage === "starting") this.#servicesReady.resolve();
    this.#grpcListener ??= this.#system.newGrpcServer(this.#delegatingServerOptions());
    this.#boundPort ??= server.listen(hosts, port);
    return this.#boundPort;
  }

  becomeReady(): void {
    this.#stage = "ready";
  }

  retryQueuedCalls(): void {
    for (const retry of this.#queuedCalls) retry();
  }

  async close(): Promise<void> {
    this.becomeReady();
    this.retryQueuedCalls();
    await this.#currentServer?.server.close();
  }

  get #current(): GuardedServer {
    return requireDefined(this.#currentServer, "the port has a server");
  }

  /** Returns options that pass each request to the RPC server that was most recently given to `serve`. */
  #delegatingServerOptions(): GrpcServerOptions {
    return {
      ...this.#current.options,
      // Delay the handshake until the services exist, so that gRPC clients keep waiting or use another member, as with
      // etcd.
      ...(this.#isForClients &&
        this.isQueueingCalls && { deferHandshakesUntil: this.#servicesReady.promise }),
      ...(!this.#isForClients && { onAccepted: this.#onPeerConnection }),
      http: (request) => this.#current.options.http(request),
      methods: { get: (path) => this.#current.options.methods.get(path) },
      onCallStarted: (path, call) => this.#current.options.onCallStarted?.(path, call) ?? null,
      authorize: (call, path) =>
        this.#current.guard.admit(call, path, !this.isQueueingCalls) === "hold" || this.#isEarlyStream(call)
          ? () => this.#queue(call, path)
          : undefined,
    };
  }

  /**
   * Returns whether a call is a multiplexed stream that must wait for the real services. Such a stream is long-lived and
   * carries many calls. If it were accepted now, it would keep the temporary handlers after the member has started.
   * Queueing the stream blocks nobody, because the caller sends each call separately in the meantime.
   */
  #isEarlyStream(call: ServerCall): boolean {
    return this.#stage === "waiting" && call.header(MULTIPLEXED_HEADER) !== null;
  }

  #queue(call: ServerCall, path: string): CallHandler {
    let hasTimedOut = false;
    const forget = (): void => {
      timer.cancel();
      this.#queuedCalls.delete(retry);
    };
    const held = new DeferredCall(call, forget);
    const retry = (): void => {
      const { guard, options } = this.#current;
      if (this.#isEarlyStream(call) || guard.holds(call, path, hasTimedOut || !this.isQueueingCalls)) return;
      forget();
      held.dispatchTo(() => routeObserveAndAuthorizeCall(options, call, path)(call));
    };
    const limitMs = this.#isForClients ? CLIENT_PORT_MAX_QUEUE_MS : PEER_PORT_MAX_QUEUE_MS;
    const holdMs = Math.min(
      limitMs,
      Math.floor((call.remainingMs ?? Infinity) * MAX_QUEUE_WAIT_TO_TIMEOUT_RATIO),
    );
    const timer = this.#system.clock.setTimer(holdMs, () => {
      hasTimedOut = true;
      retry();
    });
    this.#queuedCalls.add(retry);
    return held;
  }
}
