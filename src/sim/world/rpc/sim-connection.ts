/** A client's connection and its calls, without sockets and HTTP/2. Its latency is constant, so its messages stay in order. */
import { ByteChain } from "../../../base/byte-chain.ts";
import type { Clock, Timer } from "../../../base/clock.ts";
import type { GrpcCallOptions, ClientCall, ResponseHandler } from "../../../net/grpc/client/client-call.ts";
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import type {
  ClientConnection,
  ConnectCallback,
  ConnectionOwner,
} from "../../../net/grpc/client/connector.ts";
import type { OutgoingContent } from "../../../net/grpc/http2/stream.ts";
import { LENGTH_PREFIX_BYTES } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { RPC } from "../../../net/methods.ts";
import type { RpcEndpoint, SimPort, RpcNetwork } from "./rpc-network.ts";
import { SimServerCall } from "./served-call.ts";
import { SimServerStream } from "./served-stream.ts";

/** TCP keepalive closes a connection after its packets have been dropped for this long (net/grpc/tcp-socket.ts). */
const KEEPALIVE_TIMEOUT_MS = 40_000;
/** The interval at which an unanswered TCP SYN is retransmitted. */
const SYN_RETRY_INTERVAL_MS = 1000;

const CONNECTION_REFUSED_ERROR = new GrpcError(STATUS.unavailable, "connection refused");
const CONNECTION_RESET_ERROR = new GrpcError(STATUS.unavailable, "the connection was closed");
const DEADLINE_EXCEEDED_ERROR = new GrpcError(STATUS.deadlineExceeded, "the deadline has passed");
const CALL_CANCELLED_ERROR = new GrpcError(STATUS.cancelled, "the call was cancelled");

const STREAMING_METHOD_PATHS: ReadonlySet<string> = new Set([
  RPC.Watch.Watch.path,
  RPC.Maintenance.Snapshot.path,
]);

/** A simulated `ClientCall`, which supports only one request message. */
export class SimCall {
  isOver = false;
  sentAtMs = Infinity;
  onEnd: () => void = () => {};
  readonly handler: ResponseHandler;
  readonly options: GrpcCallOptions;
  readonly #deadlineTimer: Timer;
  #request: Buffer | null = null;
  #transmit: ((request: Buffer) => void) | null = null;

  constructor(clock: Clock, handler: ResponseHandler, options: GrpcCallOptions, onTimeout: () => void) {
    this.handler = handler;
    this.options = options;
    this.#deadlineTimer = clock.setTimer(options.timeoutMs, () => {
      onTimeout();
      this.fail(DEADLINE_EXCEEDED_ERROR);
    });
  }

  send(content: OutgoingContent): void {
    this.#request = contentToBuffer(content).subarray(LENGTH_PREFIX_BYTES);
    if (!this.isOver) this.#transmit?.(this.#request);
  }

  start(nowMs: number, transmit: (request: Buffer) => void): void {
    this.sentAtMs = nowMs;
    this.#transmit = transmit;
    if (this.#request !== null) transmit(this.#request);
  }

  cancel(): void {
    this.fail(CALL_CANCELLED_ERROR);
  }

  fail(error: GrpcError): void {
    this.end(error);
  }

  end(error: GrpcError | null): void {
    if (this.isOver) return;
    this.isOver = true;
    this.#deadlineTimer.cancel();
    this.onEnd();
    this.handler.onCallEnded({
      error,
      isUnprocessed: error === CONNECTION_REFUSED_ERROR || this.#transmit === null,
    });
  }

  chargeMemory(): void {}

  replenishWindow(): void {}
}

export class SimConnection implements ClientConnection {
  readonly address: string;
  /** The client's IP address, as the server sees it. */
  readonly remoteAddress: string;
  readonly hasLargeRequestInFlight = false;
  canOpenStream = true;
  isClosed = false;
  lastReceivedAtMs = 0;
  isServerSilentSinceLastCallBegan = false;
  onClose: () => void = () => {};
  readonly #network: RpcNetwork;
  readonly #clientEndpoint: RpcEndpoint;
  readonly #serverIp: string;
  /** The machine that owns the target IP address, or null if no machine does. */
  #serverHost: string | null = null;
  #port: SimPort | null = null;
  readonly #latencyUs: number;
  #connectedAtUs = 0;
  readonly #calls = new Set<SimCall>();
  readonly #sendResetToClient = (): void => this.#sendToClient(() => this.close());
  #connectionOwner: ConnectionOwner | null = null;
  /** Whether a message was dropped. All later ones are dropped too, because TCP delivers in order. */
  #hasDroppedMessage = false;

  constructor(network: RpcNetwork, owner: RpcEndpoint, address: string, ip: string) {
    this.address = address;
    this.remoteAddress = network.simDns.ipOf(owner.host);
    this.#network = network;
    this.#clientEndpoint = owner;
    this.#serverIp = ip;
    this.#latencyUs = network.randomLatencyUs();
  }

  /** Simulates the connection handshake, and calls `done` with the failure or null. */
  open(timeoutMs: number, done: ConnectCallback): this {
    const settle: ConnectCallback = (failure) => {
      timer.cancel();
      this.onClose = () => {};
      if (failure !== null) this.close();
      done(failure);
    };
    const timer = this.#clientEndpoint.clock.setTimer(timeoutMs, () =>
      settle({ cause: "silent", detail: "no handshake in time" }),
    );
    this.onClose = () => settle({ cause: "refused", detail: CONNECTION_REFUSED_ERROR.message });
    this.#sendSyn(() => settle(null));
    return this;
  }

  #sendSyn(onReady: () => void): void {
    if (this.isClosed) return;
    const { simDns, ports, environment, isCut } = this.#network;
    this.#serverHost = simDns.hostAt(this.#serverIp);
    if (this.#serverHost === null || isCut(this.#clientEndpoint.host, this.#serverHost))
      return void this.#clientEndpoint.clock.setTimer(SYN_RETRY_INTERVAL_MS, () => this.#sendSyn(onReady));
    this.#connectedAtUs = environment.timeline.nowUs;
    this.#port = ports.get(`${this.#serverHost}:${splitAddress(this.address).port}`) ?? null;
    if (this.#port === null) this.#sendResetToClient();
    this.#port?.onCloseCallbacks.add(this.#sendResetToClient);
    this.#sendToServer(() => this.#sendToClient(onReady));
  }

  setOwner(user: ConnectionOwner): void {
    this.#connectionOwner = user;
  }

  startCall(given: ClientCall, path: string): void {
    const call = given as unknown as SimCall;
    let stream: SimServerStream | null = null;
    this.isServerSilentSinceLastCallBegan = true;
    this.#calls.add(call);
    call.onEnd = () => {
      this.#calls.delete(call);
      if (STREAMING_METHOD_PATHS.has(path))
        this.#port?.clock.scheduleIoCallback(this.#latencyUs, () => stream?.cancel());
      if (!this.canOpenStream && this.#calls.size === 0) this.close();
    };
    call.start(this.#clientEndpoint.clock.nowMs(), (message) => {
      this.#network.onRequestOrResponse(this.#clientEndpoint.host);
      this.#sendToServer((port) => (stream = this.#serve(port, call, path, message)));
    });
  }

  tryCallOnSharedStream(): boolean {
    return false;
  }

  ping(): void {
    this.#sendToServer(() => this.#sendToClient(() => {}));
  }

  drain(): void {
    if (!this.canOpenStream) return;
    this.canOpenStream = false;
    this.#connectionOwner?.onDraining();
    if (this.#calls.size === 0) this.close();
  }

  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#port?.onCloseCallbacks.delete(this.#sendResetToClient);
    this.drain();
    for (const call of this.#calls) call.fail(CONNECTION_RESET_ERROR);
    this.onClose();
  }

  /** Dispatches a request to the server's handler. Returns the response stream, or null for a unary call. */
  #serve(port: SimPort, call: SimCall, path: string, message: Buffer): SimServerStream | null {
    const reply = (action: () => void): void => {
      this.#network.onRequestOrResponse(this.#clientEndpoint.host);
      this.#sendToClient(() => void (call.isOver || action()));
    };
    const answer = (outcome: Buffer | GrpcError): void =>
      reply(() => {
        if (outcome === CONNECTION_REFUSED_ERROR) this.drain();
        if (outcome instanceof GrpcError) return call.end(outcome);
        if (!STREAMING_METHOD_PATHS.has(path)) call.handler.onMessage(outcome);
        call.end(null);
      });
    const { timeoutMs, hidesTimeout = false } = call.options;
    const metadata = [...(this.#connectionOwner?.metadata ?? []), ...(call.options.metadata ?? [])];
    const request = { path, message, metadata, timeoutMs: hidesTimeout ? null : timeoutMs };
    if (this.#network.ports.get(port.address) !== port) {
      answer(CONNECTION_REFUSED_ERROR);
      return null;
    }
    this.#network.onCallArrived?.({
      caller: this.#clientEndpoint,
      serverHost: port.host,
      connection: this,
      path,
      message,
      callState: call,
    });
    if (!STREAMING_METHOD_PATHS.has(path)) {
      new SimServerCall(port.clock, this, request, answer).serve(port.options);
      return null;
    }
    const stream = new SimServerStream(port.clock, this, request, answer);
    stream.onMessage = (response) => reply(() => call.handler.onMessage(response));
    stream.serve(port.options, path !== RPC.Watch.Watch.path);
    return stream;
  }

  #sendToServer(arrive: (port: SimPort) => void): void {
    const port = this.#port;
    if (this.#passMessageOrBreakConnection())
      port?.clock.scheduleIoCallback(
        this.#latencyUs,
        () => void (this.#passMessageOrBreakConnection() && arrive(port)),
      );
  }

  #sendToClient(arrive: () => void): void {
    if (!this.#passMessageOrBreakConnection()) return;
    const { clock } = this.#clientEndpoint;
    clock.scheduleIoCallback(this.#latencyUs, () => {
      if (this.isClosed) return;
      this.lastReceivedAtMs = clock.nowMs();
      this.isServerSilentSinceLastCallBegan = false;
      arrive();
    });
  }

  /**
   * Returns whether a message can be delivered now. Once one message is dropped, all later ones are dropped too, and
   * the connection closes after the keepalive timeout.
   */
  #passMessageOrBreakConnection(): boolean {
    if (this.#hasDroppedMessage) return false;
    this.#hasDroppedMessage =
      this.#serverHost === null ||
      this.#network.dropsPackets(this.#clientEndpoint.host, this.#serverHost, this.#connectedAtUs);
    if (this.#hasDroppedMessage)
      this.#clientEndpoint.clock.setTimer(KEEPALIVE_TIMEOUT_MS, () => this.close());
    return !this.#hasDroppedMessage;
  }
}

function contentToBuffer(content: OutgoingContent): Buffer {
  if (!(content instanceof ByteChain))
    return Buffer.from(typeof content === "function" ? content() : content);
  const bytes = Buffer.alloc(content.length);
  content.copy(bytes, 0, 0, content.length);
  return bytes;
}
