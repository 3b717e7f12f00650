/** Carries the encoded messages of unary calls, watches and snapshots between simulated processes, in place of sockets and HTTP/2. */
import type { GrpcPort } from "../../../api/rpc-server.ts";
import { ByteChain } from "../../../base/byte-chain.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { pause } from "../../../engine/node/clock.ts";
import type { Credentials } from "../../../net/credentials.ts";
import { Dialer } from "../../../net/dialer.ts";
import type { CallOptions, ResponseHandler } from "../../../net/grpc/client/client-call.ts";
import type { GrpcClient, GrpcClientOptions } from "../../../net/grpc/client/client.ts";
import type { SharedContent } from "../../../net/grpc/http2/stream.ts";
import { MemorySocket } from "../../../net/grpc/memory-socket.ts";
import { PREFIX_BYTES } from "../../../net/grpc/message.ts";
import type { HoldEnd } from "../../../net/grpc/server/client-hold.ts";
import type { GrpcServerOptions } from "../../../net/grpc/server/server.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { PeerUrls } from "../../../net/peer-urls.ts";
import type { Environment } from "../../environment.ts";
import type { SimProcess } from "../process.ts";
import { ServedCall } from "./served-call.ts";
import { ServedStream } from "./served-stream.ts";
import { RPC } from "../../../net/methods.ts";
import type { Metadata } from "../../../net/grpc/metadata.ts";

/** How long calls in flight may take to end when their port closes. */
const CLOSE_GRACE_MS = 20;
/** TCP's keepalive closes a connection whose packets are dropped for so long (net/grpc/tcp-socket.ts). */
const DEAD_CONNECTION_MS = 40_000;

const REFUSED = new GrpcError(STATUS.unavailable, "connection refused");
const RESET = new GrpcError(STATUS.unavailable, "the connection was closed");
const TIMED_OUT = new GrpcError(STATUS.deadlineExceeded, "the deadline has passed");
const CANCELLED = new GrpcError(STATUS.cancelled, "the call was cancelled");

const STREAMS: ReadonlySet<string> = new Set([RPC.Watch.Watch.path, RPC.Maintenance.Snapshot.path]);

/** A process on the network. */
export interface Endpoint {
  readonly host: string;
  readonly clock: SimProcess;
}

interface OpenPort extends Endpoint {
  readonly address: string;
  readonly options: GrpcServerOptions;
  /** Of calls in flight, and of held connections. */
  readonly onClose: Set<() => void>;
}

export class RpcNetwork {
  readonly environment: Environment;
  /** By address. */
  readonly ports: Map<string, OpenPort> = new Map();
  /** Returns whether packets between two hosts are dropped. */
  readonly isCut: (from: string, to: string) => boolean;
  /** Called with the host of the caller, for each request and each response. */
  onMessage: (caller: string) => void = () => {};

  constructor(environment: Environment, isCut: RpcNetwork["isCut"]) {
    this.environment = environment;
    this.isCut = (from, to) => from !== to && isCut(from, to);
  }

  newServer(owner: Endpoint, options: GrpcServerOptions): GrpcPort {
    let open: OpenPort | null = null;
    return {
      serve: () => {},
      drain: async () => {},
      listen: async (_, port) => {
        const address = `${owner.host}:${port}`;
        if (this.ports.has(address)) throw new RaftKvError("io", `${address} is in use`);
        open = { ...owner, address, options, onClose: new Set() };
        this.ports.set(address, open);
        return port;
      },
      close: async () => {
        if (open === null || this.ports.get(open.address) !== open) return;
        this.ports.delete(open.address);
        await pause(owner.clock, CLOSE_GRACE_MS);
        for (const closed of open.onClose) closed();
      },
    };
  }

  processEnded(clock: SimProcess): void {
    for (const port of this.ports.values()) {
      if (port.clock !== clock) continue;
      this.ports.delete(port.address);
      for (const closed of port.onClose) closed();
    }
  }

  latencyUs(): number {
    const { random, settings } = this.environment;
    return random.skewed(settings.network.latencyMinUs, settings.network.latencyMaxUs);
  }
}

/** Its latency is constant, so its messages stay in order. */
interface Connection {
  readonly host: string;
  /** null: it was refused. */
  readonly port: OpenPort | null;
  readonly latencyUs: number;
}

export class SimDialer extends Dialer {
  readonly #network: RpcNetwork;
  readonly #owner: Endpoint;

  constructor(network: RpcNetwork, owner: Endpoint, urls: PeerUrls | null, credentials?: Credentials) {
    super(null, urls, credentials);
    this.#network = network;
    this.#owner = owner;
  }

  override with(credentials: Credentials): Dialer {
    return new SimDialer(this.#network, this.#owner, this.urls, credentials);
  }

  override open(): never {
    throw new TypeError("a simulated process has no sockets");
  }

  override failSoon(fail: () => void): () => void {
    const timer = this.#owner.clock.setTimer(0, fail);
    return () => timer.cancel();
  }

  override hold(address: string, onEnd: (end: HoldEnd) => void): () => void {
    const { host, port, latencyUs } = this.#connect(address);
    let isHeld = true;
    const ended = (): void => {
      const reachable = port === null ? "refused" : "closed";
      const end = this.#network.isCut(this.#owner.host, host) ? "failed" : reachable;
      this.#owner.clock.input(latencyUs, () => void (isHeld && onEnd(end)));
    };
    if (port === null) ended();
    else port.onClose.add(ended);
    return () => (isHeld = false);
  }

  override newClient(address: string, { metadata }: GrpcClientOptions): GrpcClient {
    let connection: Connection | null = null;
    let credentials: Metadata = [];
    const call = (path: string, options: CallOptions, handler: ResponseHandler): object => {
      let cancel: (() => void) | null = null;
      const send = (content: SharedContent): void => {
        if (connection === null || !this.#isOpen(connection)) {
          connection = this.#connect(address);
          credentials = metadata?.() ?? [];
        }
        const all = [...credentials, ...(options.metadata ?? [])];
        cancel = this.#call(connection, path, bytesOf(content), { ...options, metadata: all }, handler);
      };
      return { send, cancel: () => cancel?.(), hold: () => {}, allowMore: () => {} };
    };
    return { address, call, multiplex: () => false, close: () => {} } as unknown as GrpcClient;
  }

  #isOpen({ port }: Connection): boolean {
    const network = this.#network;
    return (
      port !== null && network.ports.get(port.address) === port && !network.isCut(this.#owner.host, port.host)
    );
  }

  /** Lets PeerUrls choose the URL, and reports the outcome to it. */
  #connect(address: string): Connection {
    let called = address;
    const socket = this.urls?.open(address, (to) => {
      called = to;
      return new MemorySocket().on("error", () => {});
    });
    const [host = ""] = called.split(":");
    const connection = {
      host,
      port: this.#network.ports.get(called) ?? null,
      latencyUs: this.#network.latencyUs(),
    };
    socket?.emit(this.#isOpen(connection) ? "data" : "error");
    return connection;
  }

  /** Returns what cancels the call. */
  #call(
    connection: Connection,
    path: string,
    framed: Buffer,
    options: CallOptions,
    handler: ResponseHandler,
  ): () => void {
    const { host, port, latencyUs } = connection;
    const { clock } = this.#owner;
    const { timeoutMs, hidesTimeout = false, metadata = [] } = options;
    const isCut = (): boolean => this.#network.isCut(this.#owner.host, host);
    let isOver = false;
    let stream: ServedStream | null = null;
    /** After a dropped message, nothing more of a stream arrives. */
    let hasGap = false;
    const end = (outcome: Buffer | GrpcError): void => {
      if (isOver) return;
      isOver = true;
      timer.cancel();
      port?.onClose.delete(reset);
      if (STREAMS.has(path)) port?.clock.input(latencyUs, () => stream?.cancel());
      if (outcome instanceof GrpcError)
        return handler.ended({ error: outcome, isUnprocessed: outcome === REFUSED });
      if (stream === null) handler.message(outcome);
      handler.ended({ error: null, isUnprocessed: false });
    };
    const answer = (outcome: Buffer | GrpcError): void => {
      this.#network.onMessage(this.#owner.host);
      if (!isCut() && !hasGap) clock.input(latencyUs, () => end(outcome));
      else if (timeoutMs > DEAD_CONNECTION_MS) clock.setTimer(DEAD_CONNECTION_MS, () => end(RESET));
    };
    const reset = (): void => answer(RESET);
    const cancel = (): void => end(CANCELLED);
    const deliver = (message: Buffer): void => {
      this.#network.onMessage(this.#owner.host);
      hasGap ||= isCut();
      if (hasGap) reset();
      else clock.input(latencyUs, () => void (isOver || handler.message(message)));
    };
    const timer = clock.setTimer(timeoutMs, () => end(TIMED_OUT));
    if (port === null || isCut()) {
      answer(REFUSED);
      return cancel;
    }
    this.#network.onMessage(this.#owner.host);
    port.onClose.add(reset);
    const message = framed.subarray(PREFIX_BYTES);
    const request = { path, message, metadata, timeoutMs: hidesTimeout ? null : timeoutMs };
    port.clock.input(latencyUs, () => {
      if (!this.#isOpen(connection)) return answer(REFUSED);
      if (!STREAMS.has(path))
        return new ServedCall(port.clock, connection, request, answer).serve(port.options);
      stream = new ServedStream(port.clock, connection, request, answer);
      stream.onMessage = deliver;
      stream.serve(port.options, path !== RPC.Watch.Watch.path);
    });
    return cancel;
  }
}

function bytesOf(content: SharedContent): Buffer {
  if (!(content instanceof ByteChain))
    return Buffer.from(typeof content === "function" ? content() : content);
  const bytes = Buffer.alloc(content.length);
  content.copy(bytes, 0, 0, content.length);
  return bytes;
}
