/** Simulates calls to etcd's API without gRPC. Encoded messages travel over the simulated network to the production handlers. */
import { legacyMemberId } from "../../../engine/storage/member-ids.ts";
import { requireDefined } from "../../../base/assert.ts";
import type { RetryIds } from "../../../engine/kv/commands/command.ts";
import type { BytesOrProducer } from "../../../net/grpc/http2/stream.ts";
import { LENGTH_PREFIX_BYTES, lengthPrefixOf } from "../../../net/grpc/message.ts";
import type { CallHandler, ChunkedMessage, ServerCall } from "../../../net/grpc/server/server-call.ts";
import { toGrpcErrorOrNull, GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { formatCallIds, FORWARDED_RETRY_IDS_HEADER } from "../../../routing/call-ids.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import { ProtoFields, parseResponseHeader, type SimEtcdRequest } from "./etcd-messages.ts";
import type { RunningSimServer } from "../running-server.ts";
import type { SimServer } from "../server.ts";
import { CallRecord } from "../../../net/grpc/server/call-record.ts";
import { UNLIMITED_MEMORY } from "../rpc/served-call.ts";
import { RETRY_IDS_HEADER, formatRetryIdsHeader } from "../../../net/wire/client-call.ts";

/** Simulates flow control: a server stops sending while more than this many responses are unread. */
const MAX_UNREAD_RESPONSES = 2;

/**
 * The server's deadline as a fraction of the client's timeout. The remaining time lets the server's timeout error reach
 * the client.
 */
const DEADLINE_AS_FRACTION_OF_TIMEOUT = 0.9;

/** The longest delay until the client accepts the next chunk of a long message. */
const MAX_DELAY_PER_RESPONSE_CHUNK_US = 50_000;

const CONNECTION_REFUSED_ERROR = new GrpcError(STATUS.unavailable, "connection refused");

/**
 * The certificate that simulated clients present by default. Its extended key usage is "server authentication", so
 * members treat the caller as another server, which has all permissions. Changes to users and roles therefore cannot
 * lock these clients out.
 */
const SERVER_CERTIFICATE = { keyUsage: ["1.3.6.1.5.5.7.3.1"], toLegacyObject: () => ({ subject: {} }) };

/** The responses of these methods have no header with a revision. */
const METHODS_WITHOUT_REVISION = /^\/raft\.|Cluster\/|Defragment/;

/** A client that authenticates with a token instead of a certificate. */
export interface TokenAuthenticatedCaller {
  readonly uniqueClientAddress: string;
  readonly token: string | null;
  /** Called when the request reaches a server that has applied the log up to `appliedIndex`. */
  onRequestArrived(appliedIndex: number): void;
}

export interface EtcdCallOptions {
  /** The client's address and token. If absent, the client uses a server certificate, which has all rights. */
  readonly caller?: TokenAuthenticatedCaller | undefined;
  /** Whether the client sends nothing after its request. */
  readonly isUnary: boolean;
  readonly timeoutUs?: number;
  /** The ids by which servers recognise a retry of this call, as assigned by a frontend. */
  readonly routed?: RetryIds | null;
  /**
   * Selects the header in which the call sends its retry ids (`routed`):
   * - undefined: the header that a frontend uses.
   * - null: the SDK's header, as on the first attempt at a write.
   * - a number: the SDK's header, as on a retry. The number is a revision from before the first attempt.
   */
  readonly sinceRevision?: number | null;
  /** Called when the server sends a response. Returns the callback to run when the response reaches the client. */
  readonly onResponseSent: (response: ProtoFields, call: SimEtcdServerCall) => () => void;
  readonly onError: (error: GrpcError) => void;
}

/** The client's end of a call. Responses arrive in order until it is closed. */
export class EtcdCall {
  readonly #cluster: SimCluster;
  #serverCall: SimEtcdServerCall | null = null;
  #isOpen = true;

  constructor(cluster: SimCluster, server: SimServer, request: SimEtcdRequest, options: EtcdCallOptions) {
    this.#cluster = cluster;
    const { network } = cluster;
    const arrive = (action: () => void): void => void (this.#isOpen && action());
    network.sendOnClientLink(() => {
      const { state } = server;
      if (state.kind !== "running") {
        network.sendOnClientLink(() => arrive(() => options.onError(CONNECTION_REFUSED_ERROR)));
        return;
      }
      // Do not start a stream that the client has already closed, because nothing would ever end it. A unary call is
      // still served.
      if (!this.#isOpen && !options.isUnary) return;
      const served = new SimEtcdServerCall(cluster, state, options, arrive);
      this.#serverCall = served;
      state.process.scheduleIoCallback(0, () => served.begin(request));
    });
  }

  /** Sends another message, which may be lost. */
  send(message: Buffer): void {
    this.#cluster.network.sendOnClientLink(() =>
      this.#serverCall?.runOnServer((handler) => handler.onMessage(message)),
    );
  }

  /** Makes the client stop reading for `durationUs`. */
  pauseReading(durationUs: number): void {
    if (this.#serverCall !== null)
      this.#serverCall.readPausedUntilUs = this.#cluster.timeline.nowUs + durationUs;
  }

  close(): void {
    this.#isOpen = false;
    this.#serverCall?.cancel();
  }
}

/**
 * Sends a request and calls `settle` exactly once, with the first response or error, or with null on timeout. After a
 * timeout, the call keeps running on the server, as it would if the connection had silently broken.
 */
export function callEtcdApiWithoutRetry(
  cluster: SimCluster,
  server: SimServer,
  request: SimEtcdRequest,
  options: Pick<EtcdCallOptions, "routed" | "sinceRevision" | "caller"> & { readonly timeoutUs: number },
  settle: (answer: ProtoFields | GrpcError | null) => void,
): void {
  let isSettled = false;
  const once = (answer: ProtoFields | GrpcError | null): void => {
    if (!isSettled) settle(answer);
    isSettled = true;
  };
  const onSent = (response: ProtoFields) => (): void => once(response);
  void new EtcdCall(cluster, server, request, {
    ...options,
    isUnary: true,
    onResponseSent: onSent,
    onError: once,
  });
  cluster.timeline.schedule(options.timeoutUs, () => once(null));
}

/** Returns whether the error leaves a write's outcome unknown. After any other error, the write must never take effect. */
export function isUnknownOutcome({ message }: GrpcError): boolean {
  return message.startsWith("etcdserver: request timed out");
}

/**
 * The gRPC statuses that injected faults can cause. An error with one of these statuses is not compared with the model.
 * If a server reports data loss wrongly, other checks catch that.
 */
const FAULT_INDUCED_STATUSES: ReadonlySet<number> = new Set([
  STATUS.unavailable,
  STATUS.deadlineExceeded,
  STATUS.resourceExhausted,
  STATUS.dataLoss,
]);

/**
 * Returns the message of an error that the reference model can predict, or null for one that an injected fault may have
 * caused.
 */
export function errorMessageUnlessFaultInduced({ status, message }: GrpcError): string | null {
  return FAULT_INDUCED_STATUSES.has(status) ? null : message.replace("etcdserver: ", "");
}

/** The server side of a simulated call. It implements the parts of `ServerCall` that the services use, without memory limits. */
export class SimEtcdServerCall {
  readonly connection: object;
  readonly record: CallRecord = new CallRecord();
  readonly memory = UNLIMITED_MEMORY;
  onEnded: ServerCall["onEnded"] = null;
  isOver = false;
  /** The time until which the client reads no responses. */
  readPausedUntilUs = 0;
  readonly #cluster: SimCluster;
  readonly #server: RunningSimServer;
  readonly #options: EtcdCallOptions;
  readonly #deliverToClient: (action: () => void) => void;
  readonly #deadlineMs: number | null;
  #path = "";
  #handler: CallHandler | null = null;
  /** The bytes written so far of a response that is not yet complete. */
  #partialMessage: Buffer = Buffer.alloc(0);
  /** The send queue: a long message that is sent chunk by chunk, and the messages behind it. */
  #sendQueue: { readonly chunks: Iterator<Uint8Array>; readonly release?: (() => void) | undefined }[] = [];
  /** The RangeStream chunks sent so far, which concatenate into one RangeResponse. It is null for all other methods. */
  #concatenatedRangeStreamChunks: string | null = null;
  /** One callback for each response in transit. The callback runs when its response reaches the client. */
  readonly #pendingResponseDeliveries: (() => void)[] = [];
  readonly #pinInvalidationCountAtStart: number;

  constructor(
    cluster: SimCluster,
    server: RunningSimServer,
    options: EtcdCallOptions,
    arrive: (action: () => void) => void,
  ) {
    this.#cluster = cluster;
    this.#server = server;
    this.#options = options;
    this.#deliverToClient = arrive;
    this.#pinInvalidationCountAtStart = server.machine.pinInvalidationCount;
    const { timeoutUs, caller } = options;
    this.connection = caller
      ? { remoteAddress: caller.uniqueClientAddress }
      : { certificate: SERVER_CERTIFICATE };
    this.#deadlineMs =
      timeoutUs === undefined
        ? null
        : server.process.nowMs() + (DEADLINE_AS_FRACTION_OF_TIMEOUT * timeoutUs) / 1000;
  }

  /**
   * Whether the server may have discarded events that a watch still needed, by installing a snapshot or by enforcing
   * its history limit.
   */
  get serverMayHaveDiscardedEvents(): boolean {
    return this.#server.machine.pinInvalidationCount > this.#pinInvalidationCountAtStart;
  }

  begin({ method, body }: SimEtcdRequest): void {
    this.#path = grpcPathForMethod(method);
    this.#options.caller?.onRequestArrived(this.#server.machine.appliedIndex);
    const serve = requireDefined(this.#server.services.methods.get(this.#path), method);
    if (method === "KV/RangeStream") this.#concatenatedRangeStreamChunks = "";
    this.#handler = serve(this as unknown as ServerCall);
    this.#handler.onMessage(body);
    if (this.#options.isUnary) this.#handler.onClientHalfClosed();
  }

  /** Runs `action` in the server's process, unless the call is over by then. */
  runOnServer(action: (handler: CallHandler) => void): void {
    this.#server.process.scheduleIoCallback(0, () => {
      if (!this.isOver && this.#handler !== null) action(this.#handler);
    });
  }

  cancel(): void {
    this.runOnServer((handler) => {
      this.end(STATUS.cancelled);
      this.#discardSendQueue();
      handler.onCancelled();
    });
  }

  get remainingMs(): number | null {
    return this.#deadlineMs === null ? null : Math.max(0, this.#deadlineMs - this.#server.process.nowMs());
  }

  get isDrained(): boolean {
    return this.#pendingResponseDeliveries.length <= MAX_UNREAD_RESPONSES && this.#sendQueue.length === 0;
  }

  header(name: string): string | null {
    const { routed = null, caller } = this.#options;
    if (name === ":path") return this.#path;
    if (name === "token") return caller?.token ?? null;
    if (name === "raftkv-as") return caller ? null : "server";
    if (routed === null) return null;
    const { routerId, routerCall: call, pending } = routed;
    const { sinceRevision } = this.#options;
    if (sinceRevision === undefined)
      return name === FORWARDED_RETRY_IDS_HEADER ? formatCallIds(routed) : null;
    const secret = String(routerId).padStart(32, "0");
    return name === RETRY_IDS_HEADER
      ? formatRetryIdsHeader({
          secret,
          user: "",
          callNumber: call,
          oldestPendingCall: pending,
          sinceRevision,
        })
      : null;
  }

  send(content: BytesOrProducer): void {
    if (this.isOver) return;
    const bytes = typeof content === "function" ? content() : content;
    this.record.countSent(bytes.length);
    if (this.#sendQueue.length === 0) this.#write(bytes);
    else this.#sendQueue.push({ chunks: [Buffer.from(bytes)].values() });
  }

  sendChunked({ byteLength, chunks, release }: ChunkedMessage): void {
    if (this.isOver) return release?.();
    this.send(lengthPrefixOf(byteLength));
    this.record.countSent(byteLength);
    if (this.#sendQueue.push({ chunks: chunks[Symbol.iterator](), release }) === 1) this.#scheduleNextChunk();
  }

  reply(message: Uint8Array): void {
    this.send(lengthPrefixOf(message.length));
    this.send(message);
    this.end();
  }

  end(status: number = STATUS.ok): void {
    if (!this.isOver) this.onEnded?.(status);
    this.isOver = true;
  }

  fail(error: GrpcError): void {
    const isBug = error.status === STATUS.internal;
    if (isBug) this.#cluster.fail(error);
    else if (!this.isOver) this.#sendToClient(() => this.#options.onError(error));
    if (!this.isOver) this.#discardSendQueue();
    this.end(error.status);
  }

  failWithDeadlineExceeded(): void {
    this.fail(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
  }

  markHandlerRunning(): void {}
  replenishWindow(): void {}
  chargeMemory(): void {}
  sendHeaders(): void {}

  /** Schedules the next chunk of a long message. Chunks are produced lazily, so the store may change between them. */
  #scheduleNextChunk(): void {
    const { random, timeline } = this.#cluster;
    const delayUs = Math.max(
      random.intSkewedToMin(1, MAX_DELAY_PER_RESPONSE_CHUNK_US),
      this.readPausedUntilUs - timeline.nowUs,
    );
    this.#server.process.scheduleIoCallback(delayUs, () => {
      try {
        const chunk = this.#sendQueue[0]?.chunks.next();
        if (chunk?.done === false) this.#write(chunk.value);
        else this.#sendQueue.shift()?.release?.();
      } catch (error) {
        const known = toGrpcErrorOrNull(error);
        if (known === null) throw error;
        this.#sendToClient(() => this.#options.onError(known));
        this.#discardSendQueue();
        return this.cancel();
      }
      if (this.#sendQueue.length > 0) this.#scheduleNextChunk();
      else if (this.#pendingResponseDeliveries.length <= MAX_UNREAD_RESPONSES)
        this.runOnServer((handler) => handler.onDrained());
    });
  }

  #discardSendQueue(): void {
    for (const { release } of this.#sendQueue.splice(0)) release?.();
  }

  #write(chunk: Uint8Array): void {
    let bytes: Buffer = Buffer.concat([this.#partialMessage, chunk]);
    while (bytes.length >= LENGTH_PREFIX_BYTES) {
      const end = LENGTH_PREFIX_BYTES + bytes.readUInt32BE(1);
      if (end > bytes.length) break;
      this.#checkAndQueueResponse(new ProtoFields(bytes.subarray(LENGTH_PREFIX_BYTES, end)));
      bytes = bytes.subarray(end);
    }
    this.#partialMessage = bytes;
  }

  #checkAndQueueResponse(message: ProtoFields): void {
    if (this.#concatenatedRangeStreamChunks !== null)
      this.#concatenatedRangeStreamChunks += message.byteStringField(1);
    const response =
      this.#concatenatedRangeStreamChunks === null
        ? message
        : new ProtoFields(Buffer.from(this.#concatenatedRangeStreamChunks, "latin1"));
    // Wait for the last chunk of a RangeStream, which is the only one with a header.
    if (this.#concatenatedRangeStreamChunks !== null && response.repeatedMessageField(1).length === 0)
      return this.#sendToClient(() => {});
    // If a check throws, report the violation directly to the simulator. If the exception propagated, the service would
    // catch it and turn it into an internal error.
    try {
      if (!METHODS_WITHOUT_REVISION.test(this.#path)) this.#checkHeader(response);
      this.#sendToClient(this.#options.onResponseSent(response, this));
    } catch (error) {
      this.#cluster.fail(error);
    }
  }

  #checkHeader(response: ProtoFields): void {
    const { node, machine } = this.#server;
    const { id } = node.status();
    const { memberId, revision } = parseResponseHeader(response);
    check(
      "Revisions",
      memberId === Number(legacyMemberId(id)) && revision >= 1 && revision <= machine.revision,
      () => {
        return `server ${id}, at revision ${machine.revision}, answers as member ${memberId} with revision ${revision}`;
      },
    );
  }

  #sendToClient(action: () => void): void {
    this.#pendingResponseDeliveries.push(action);
    this.#cluster.network.sendOnClientLink(() => this.#deliverNextResponse());
  }

  #deliverNextResponse(): void {
    const { timeline } = this.#cluster;
    if (timeline.nowUs < this.readPausedUntilUs)
      return timeline.schedule(this.readPausedUntilUs - timeline.nowUs, () => this.#deliverNextResponse());
    this.#deliverToClient(
      requireDefined(this.#pendingResponseDeliveries.shift(), "each message arrives once"),
    );
    if (this.#pendingResponseDeliveries.length === MAX_UNREAD_RESPONSES)
      this.runOnServer((handler) => handler.onDrained());
  }
}

export function grpcPathForMethod(method: string): string {
  return `/${method.includes(".") ? "" : "etcdserverpb."}${method}`;
}
