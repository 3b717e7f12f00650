import { assert, defined } from "../base/assert.ts";
import { describeError, RaftKvError } from "../base/errors.ts";
import type { HttpHandler } from "../net/grpc/http1/http1.ts";
import type { Caller } from "../net/grpc/server/connection-limit.ts";
import type { Method, ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcServer, type GrpcServerOptions } from "../net/grpc/server/server.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import type { ServerTls } from "../net/grpc/tls/tls-port.ts";
import { TurnQueue } from "../net/grpc/server/turn-queue.ts";
import { unary } from "../net/grpc/server/unary-method.ts";
import { MAY_BE_LARGE } from "./etcd/kv/answer-size.ts";
import type { RateGate } from "./limits/rate-gate.ts";
import { listensOn } from "../auth/cluster-secret.ts";
import { MAX_MESSAGE_BYTES, services, type RpcDefinition, type ServiceName } from "../net/wire/definition.ts";
import { ERRORS } from "../net/wire/error-codes.ts";
import type { Guard } from "../auth/guard.ts";
import type { CallOrigin } from "../auth/identity.ts";
import { METHODS, pathsWhere } from "../net/methods.ts";
import { MAX_ETCD_REQUEST_BYTES, MAX_RAISED_REQUEST_BYTES } from "../net/wire/arguments.ts";
import type { Outgoing, Rpc, ServiceRpcs } from "../net/wire/wire.ts";

/** What a handler knows about its call besides the request. */
export interface CallContext extends CallOrigin {
  /** Milliseconds until the client gives up; null: it has no deadline. */
  readonly remainingMs: number | null;
}

/** One function per RPC. A RaftKvError becomes a gRPC status, and a GrpcError stays one; any other error is a bug, and ends the process. */
export type Handlers<S extends ServiceName> = {
  // limits/rate-reports.ts serves ReportRates.
  readonly [M in keyof ServiceRpcs[S] as Exclude<M, "ReportRates">]: ServiceRpcs[S][M] extends Rpc<
    infer Request,
    infer Response
  >
    ? (request: Request, context: CallContext) => Promise<Outgoing<Response>>
    : never;
};

type UnaryHandler = (request: unknown, context: CallContext) => Promise<object>;

const URGENT = pathsWhere(({ peer }) => peer === "urgent" || peer === "commands");

const PROBES = /^\/(?:raft\.\w+\/Status$|grpc\.health\.)/;

/**
 * Calls that a connection may have open. Some clients use one connection for all their watches, and could not put any more when
 * these have taken every call. How many are served at a time is a matter of the memory budget.
 */
const MAX_OPEN_CALLS = 65_536;

/** What a caller can count on at servers of every release. */
export const MAX_CALLS_PER_CONNECTION = 1000;

/** Responses with longer texts are encoded when their client has room for them. */
const SMALL_TEXT_LENGTH = 8192;

/** As in etcd: a request that exceeds its limit by more is refused as a message, with RESOURCE_EXHAUSTED. */
const MESSAGE_SLACK_BYTES = 512 * 1024;

/** How long calls in flight may take to end when the server closes. */
const CLOSE_GRACE_MS = 500;

/** How long `drain` waits for unary calls. A frontend kills a server that has not ended 3 s after SIGTERM. */
const DRAIN_MS = 1500;

/** After `drain`, only last answers and errors are left to send. */
const DRAINED_GRACE_MS = 100;

export type GrpcPort = Pick<GrpcServer, "serve" | "listen" | "drain" | "close">;
export type GrpcServerFactory = (options: GrpcServerOptions) => GrpcPort;

export const newGrpcServer: GrpcServerFactory = (options) => new GrpcServer(options);

export interface RpcServerOptions {
  /** Default: HTTP/2 over sockets. */
  readonly transport?: GrpcServerFactory;
  /** Answers requests that are not gRPC. */
  readonly http?: HttpHandler;
  readonly onRefused?: (client: string, reason: string) => void;
  /** Gets the address of a client whose connection the server has closed, and the reason. Default: `onRefused`. */
  readonly onDropped?: (client: string, reason: string) => void;
  readonly guard?: Pick<Guard, "check"> | null;
  /** Default: without TLS. */
  readonly tls?: ServerTls | null;
  /** Where clients' calls wait for their turn. Default: a queue of its own. */
  readonly queue?: TurnQueue;
  /** The limit for requests to etcd's API. */
  readonly maxRequestBytes?: number;
  /** Delays the calls that limits have rates for. */
  readonly gate?: RateGate | null;
  /** See GrpcServerOptions. */
  readonly speaksLast?: boolean;
  /** See GrpcServerOptions. */
  readonly observe?: (path: string, call: ServerCall) => (status: number) => void;
}

/** Serves RPCs of raft.proto on a set of addresses, and other HTTP requests on the same port. */
export class RpcServer {
  readonly #methods = new Map<string, Method>();
  readonly queue: TurnQueue;
  readonly #peerPaths = new Set<string>();
  readonly #server: GrpcPort;
  readonly #gate: RateGate | null;
  #graceMs = CLOSE_GRACE_MS;

  /**
   * `onRefused` gets the address of a client that could not connect because of TLS, and the reason. Without a guard, anybody may
   * call everything.
   */
  constructor({
    transport = newGrpcServer,
    http,
    onRefused,
    onDropped,
    guard = null,
    gate = null,
    tls = null,
    observe,
    maxRequestBytes = MAX_ETCD_REQUEST_BYTES,
    speaksLast = false,
    queue = new TurnQueue(),
  }: RpcServerOptions = {}) {
    this.queue = queue;
    this.#gate = gate;
    this.#server = transport({
      tls,
      ...(onRefused === undefined ? {} : { onRefused }),
      ...(guard === null ? {} : { authorize: (call, path) => guard.check(call, path) }),
      ...(observe === undefined ? {} : { observe }),
      ...(onDropped === undefined ? {} : { onDropped }),
      turns: this.queue,
      isUrgent: (path) => this.#peerPaths.has(path),
      callerOf,
      methods: this.#methods,
      http: http ?? (() => new Response(null, { status: 404 })),
      speaksLast,
      // Enough for the largest message in base64.
      maxBodyBytes: 2 * (maxRequestBytes + MESSAGE_SLACK_BYTES),
      maxMessageBytes: (path) => {
        if (!path.startsWith("/raft.")) return maxRequestBytes + MESSAGE_SLACK_BYTES;
        return METHODS.get(path)?.peer === "commands"
          ? MAX_RAISED_REQUEST_BYTES + MAX_MESSAGE_BYTES
          : MAX_MESSAGE_BYTES;
      },
      maxCallsPerConnection: MAX_OPEN_CALLS,
    });
  }

  add<S extends ServiceName>(name: S, handlers: Handlers<S>): void {
    for (const [method, handler] of Object.entries(handlers)) {
      const definition = defined(services[name][method], `no RPC ${name}.${method}`);
      const queue = URGENT.has(definition.path) ? null : this.queue;
      if (queue === null) this.#peerPaths.add(definition.path);
      this.addMethods([[definition.path, methodOf(definition, handler as UnaryHandler, queue)]]);
    }
  }

  /** Serves methods that are not in raft.proto. */
  addMethods(methods: Iterable<readonly [path: string, method: Method]>): void {
    for (const [path, method] of methods) {
      assert(METHODS.has(path), `net/methods.ts has no row for ${path}`);
      this.#methods.set(path, this.#gate?.before(path, method, this.queue) ?? method);
    }
  }

  /** Serves a connection that was made in another way than to the port. */
  serve(connection: ByteStream): void {
    this.#server.serve(connection);
  }

  /** See `Listener.listen`. */
  async listen(hosts: readonly string[], port: number): Promise<void> {
    await this.#server.listen(hosts, port);
    listensOn(port);
  }

  /** Sends clients elsewhere, and resolves when their calls in flight are answered. Other servers are served until `close`. */
  drain(): Promise<void> {
    this.#graceMs = DRAINED_GRACE_MS;
    return this.#server.drain(CLOSE_GRACE_MS, DRAIN_MS);
  }

  /** Refuses new calls, lets calls in flight end for a moment, then cuts them off. */
  close(): Promise<void> {
    return this.#server.close(this.#graceMs);
  }
}

function callerOf(path: string): Caller {
  const row = METHODS.get(path);
  // Anybody can make an open call, so it must not keep a spare connection.
  if (row?.rights === "raft") return "member";
  return row?.peer !== undefined || PROBES.test(path) ? "probe" : "client";
}

function methodOf(
  { path, requestDeserialize, responseSerialize, frameResponse }: RpcDefinition,
  handler: UnaryHandler,
  queue: TurnQueue | null,
): Method {
  return unary(
    (bytes, call) => {
      let request: unknown;
      try {
        request = requestDeserialize(bytes);
      } catch (error) {
        throw new GrpcError(STATUS.internal, `the request cannot be decoded: ${describeError(error)}`);
      }
      void handler(request, call).then(
        (response) =>
          queue === null ? call.reply(responseSerialize(response)) : succeed(call, response, frameResponse),
        (error: unknown) => fail(call, error),
      );
    },
    queue,
    METHODS.get(path)?.largeAnswer === true ? MAY_BE_LARGE : null,
  );
}

/** Long texts and lists are not copied until the client has room for them. */
function succeed(call: ServerCall, response: object, frame: RpcDefinition["frameResponse"]): void {
  const values: readonly unknown[] = Object.values(response);
  const mayWait = values.some(mayBeLong) && !values.some((value) => value instanceof Uint8Array);
  const { error, code, value } = response as Readonly<Record<string, unknown>>;
  if (typeof error === "string" && error !== "") call.replyError = typeof code === "string" ? code : "ERROR";
  if (mayWait && typeof value === "string") call.sentBytes += value.length;
  call.send(mayWait ? () => frame(response) : frame(response));
  call.end();
}

function mayBeLong(value: unknown): boolean {
  return typeof value === "string" ? value.length > SMALL_TEXT_LENGTH : Array.isArray(value);
}

function fail(call: ServerCall, error: unknown): void {
  if (error instanceof GrpcError) return call.fail(error);
  const status = error instanceof RaftKvError ? STATUS[ERRORS[error.code].status] : STATUS.internal;
  call.fail(new GrpcError(status, describeError(error)));
  // A bug must end the process, not hide behind one failed call.
  if (!(error instanceof RaftKvError)) setImmediate(() => raise(error));
}

function raise(error: unknown): never {
  throw error;
}
