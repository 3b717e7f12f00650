/** Answers requests over HTTP/1: health checks, metrics, JSON, and browsers without TLS. */
import { EventEmitter } from "node:events";
import {
  BadRequest,
  CHUNK_OVERHEAD_BYTES,
  MAX_UNRESERVED_BODY_BYTES,
  RequestReader,
  type Http1RequestHead,
} from "./http1-request.ts";
import { BodyBuffer } from "./body-buffer.ts";
import { ChunkEncoder } from "./chunk-encoder.ts";
import type { MemoryAccount } from "../http2/memory-budget.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { MemoryReservation } from "../http2/memory-semaphore.ts";
import { waitForEventLoopTurn } from "../server/turn-queue.ts";

/** A request that is not gRPC. */
export interface HttpRequest extends Omit<Http1RequestHead, "isHttp10"> {
  readonly body: Buffer;
  readonly connection: ByteStream;
  /** Emits "close" when the response is complete or the client cancels the request. */
  readonly responseEvents: ResponseEventEmitter;
  /**
   * Calls `listener` if the client half-closes the connection before the response is complete, or has already done so.
   * In HTTP/1, a half-close can mean that the client is gone, or only that it has finished sending. This hook lets the
   * handler decide whether to cancel its work. HTTP/2 requests do not have it.
   */
  readonly onHangUp?: (listener: () => void) => void;
  /**
   * Makes the next `bytes` of a streamed body one HTTP chunk, although they come in parts. Otherwise each part is a chunk.
   * Only HTTP/1.1 has chunks.
   */
  readonly beginChunk?: (bytes: number) => void;
  /** Charges `bytes` to this request's memory account, or releases them if negative. */
  readonly chargeMemory: (bytes: number) => void;
  /** Ends a response that its client does not read. In HTTP/1, that closes the connection. */
  readonly abortUnread: () => void;
}

export const UNREAD_RESPONSE_REASON =
  "the client did not read its answer, and other requests needed the memory";

/**
 * Serves an HTTP request, and must not reject. A response with `transfer-encoding` is streamed chunk by chunk, possibly
 * forever. If its body fails, the response is aborted so that the client cannot mistake it for complete.
 */
export type HttpHandler = (request: HttpRequest) => Response | Promise<Response>;

/** How long a request may make no progress, and how long the client has to close the connection after the last response. */
const REQUEST_TIMEOUT_MS = 10_000;
/** Fewer bytes do not count as progress. Otherwise a client could keep the memory for its body by sending single bytes. */
const MIN_PROGRESS_BYTES = 16 * 1024;

/**
 * The keep-alive timeout. It is longer than the clients' idle timeouts, so that the server does not close a connection
 * just as a client sends a new request on it.
 */
const IDLE_TIMEOUT_MS = 10 * 60_000;

/** The limit on buffered pipelined requests. Above it, the socket is paused. */
const MAX_PIPELINED_BYTES = 64 * 1024;

/** Bodies are refused sooner than gRPC calls, because each holds a whole read of the socket, and is costly to decode. */
const MAX_BUDGET_SHARE_FOR_WAITING_BODIES = 1 / 3;

export interface Http1Options {
  readonly memoryAccount: MemoryAccount;
  readonly handleRequest: HttpHandler;
  readonly maxBodyBytes: number;
  /** Cancels any scheduled close. Unless `delayMs` is null, schedules the connection to close after that delay. */
  readonly setCloseTimeout: (delayMs: number | null) => void;
}

/** The state of one HTTP request while it is being served. */
class InFlightRequest extends EventEmitter {
  destroyed = false;
  chargedMemoryBytes = 0;
  /** Whether the response is being streamed. */
  isStreamingResponse = false;
  readonly chunks = new ChunkEncoder();
}

/** Serves the requests of one HTTP/1 connection, one at a time. */
export class Http1Connection {
  readonly #socket: ByteStream;
  readonly #options: Http1Options;
  /** Parses the request that is arriving. Null between requests. */
  #reader: RequestReader | null = null;
  /** The request being served, or null if there is none. */
  #inFlightRequest: InFlightRequest | null = null;
  /** Pipelined bytes that arrived behind the request being served. */
  readonly #pipelinedChunks: Buffer[] = [];
  #pipelinedBytes = 0;
  #onBodyMemoryGranted: (() => void) | null = null;
  /** The memory for a large body, from its first bytes until the response begins. */
  #bodyMemory: MemoryReservation | null = null;
  /** The bytes of the arriving request that have not counted as progress yet. */
  #bytesSinceProgress = 0;
  readonly #bodyBuffer: BodyBuffer;
  #unsentBytes = 0;
  #isReadingPaused = false;
  #isWaitingForTurn = false;
  /** Whether the connection closes after the current request. */
  #isDraining = false;
  #hasEnded = false;
  #isHalfClosedByClient = false;

  constructor(socket: ByteStream, options: Http1Options) {
    this.#socket = socket;
    this.#options = options;
    this.#bodyBuffer = new BodyBuffer(socket, options.memoryAccount);
    socket.on("data", (bytes: Buffer) => this.receive(bytes));
    socket.on("drain", () => {
      options.memoryAccount.chargeUnsent(-this.#unsentBytes);
      this.#unsentBytes = 0;
      if (this.#hasEnded) options.setCloseTimeout(REQUEST_TIMEOUT_MS);
      this.#inFlightRequest?.emit("drain");
    });
    socket.once("end", () => this.#handleHalfClose());
    socket.once("close", () => {
      options.memoryAccount.close();
      this.#releaseBodyMemory();
      this.#closeExchange();
    });
  }

  receive(bytes: Buffer): void {
    // Even bytes that are dropped take memory, until they are collected.
    this.#options.memoryAccount.budget.gauge?.recordAllocation(bytes.length);
    if (this.#hasEnded && !this.#isWaitingForTurn) void this.#waitForTurn();
    if (this.#hasEnded || bytes.length === 0) return;
    if (this.#inFlightRequest !== null) return this.#queuePipelinedRequestBytes(bytes);
    this.#restartTimeoutOnProgress(bytes.length);
    const reader = (this.#reader ??= new RequestReader(this.#options.maxBodyBytes));
    const { estimatedMemoryBytes, head: earlierHead } = reader;
    let rest: Buffer | null;
    try {
      rest = reader.parseAndReturnLeftover(bytes);
    } catch (error) {
      if (!(error instanceof BadRequest)) throw error;
      this.#options.memoryAccount.charge(reader.estimatedMemoryBytes - estimatedMemoryBytes);
      return this.#refuse(error);
    }
    this.#options.memoryAccount.charge(reader.estimatedMemoryBytes - estimatedMemoryBytes);
    const { head } = reader;
    if (head === null) return;
    if (reader.declaredBodyBytes > MAX_UNRESERVED_BODY_BYTES) this.#reserveBodyMemory(reader);
    if (this.#hasEnded) return;
    if (rest !== null) {
      this.#reader = null;
      if (rest.length > 0) this.#queuePipelinedRequestBytes(rest);
      void this.#serve(head, reader);
    } else if (earlierHead === null && !head.isHttp10 && headerHasToken(head, "expect", "100-continue")) {
      this.#write(Buffer.from("HTTP/1.1 100 Continue\r\n\r\n"));
    }
  }

  #restartTimeoutOnProgress(arrivedBytes: number): void {
    this.#bytesSinceProgress += arrivedBytes;
    const isProgress =
      this.#bytesSinceProgress >= MIN_PROGRESS_BYTES && this.#bodyMemory?.isGranted !== false;
    if (this.#reader !== null && !isProgress) return;
    this.#bytesSinceProgress = 0;
    this.#options.setCloseTimeout(REQUEST_TIMEOUT_MS);
    if (this.#reader !== null && this.#bodyMemory !== null)
      this.#bodyBuffer.onBodyProgress(this.#reader.declaredBodyBytes);
  }

  /** Closes the connection as soon as no request is arriving or being answered. */
  drain(): void {
    this.#isDraining = true;
    // Destroy an idle socket. A graceful `end` would leave it half-open, because clients do not close their side of an
    // idle connection.
    if (this.#inFlightRequest === null && this.#reader === null && !this.#hasEnded) this.#socket.destroy();
  }

  /** Stops reading until there is memory for the body. HTTP/1 has no flow control, so a part of it has arrived already. */
  #reserveBodyMemory({ declaredBodyBytes }: RequestReader): void {
    if (this.#bodyMemory !== null) return this.#bodyMemory.growTo(declaredBodyBytes);
    const { memoryAccount, setCloseTimeout } = this.#options;
    const beginBody = (): void => {
      this.#refuseIfMemoryIsSpent(memoryAccount.reasonToRefuseUpload(declaredBodyBytes));
      if (!this.#hasEnded) this.#bodyBuffer.onBodyGranted(declaredBodyBytes);
    };
    this.#bodyMemory = memoryAccount.httpBodyMemory.reserve(declaredBodyBytes, () => {
      if (this.#reader !== null) {
        setCloseTimeout(REQUEST_TIMEOUT_MS);
        beginBody();
      }
      this.#onBodyMemoryGranted?.();
      this.#pauseOrResumeReading();
    });
    if (this.#bodyMemory.isGranted) return beginBody();
    this.#bodyBuffer.onBodyWaiting();
    setCloseTimeout(null);
    this.#pauseOrResumeReading();
    // The rest of the body waits in the socket's buffer, which cgroup v2 counts against the memory limit. Ask for room
    // for two bodies, so that new ones are refused before those whose turn has come.
    memoryAccount.budget.gauge?.recordAllocation(declaredBodyBytes);
    this.#refuseIfMemoryIsSpent(
      memoryAccount.reasonToRefuseCalls(MAX_BUDGET_SHARE_FOR_WAITING_BODIES) ??
        memoryAccount.reasonToRefuseUpload(2 * declaredBodyBytes),
    );
  }

  #refuseIfMemoryIsSpent(reason: string | null): void {
    if (reason === null) return;
    this.#options.memoryAccount.reportRefusal(reason);
    this.#refuse(new BadRequest(429, reason));
  }

  #releaseBodyMemory(): void {
    this.#bodyMemory?.release();
    this.#bodyMemory = null;
    this.#bodyBuffer.onBodyReleased();
    this.#onBodyMemoryGranted?.();
    this.#pauseOrResumeReading();
  }

  #queuePipelinedRequestBytes(bytes: Buffer): void {
    this.#pipelinedChunks.push(bytes);
    this.#chargePipelinedBytes(bytes.length + CHUNK_OVERHEAD_BYTES);
  }

  #chargePipelinedBytes(bytes: number): void {
    this.#pipelinedBytes += bytes;
    this.#options.memoryAccount.charge(bytes);
    this.#pauseOrResumeReading();
  }

  #pauseOrResumeReading(): void {
    const mustPause =
      this.#isWaitingForTurn ||
      this.#pipelinedBytes > MAX_PIPELINED_BYTES ||
      this.#bodyMemory?.isGranted === false;
    if (this.#isReadingPaused === mustPause) return;
    this.#isReadingPaused = !this.#isReadingPaused;
    if (this.#isReadingPaused) this.#socket.pause?.();
    else this.#socket.resume?.();
  }

  /**
   * Stops reading until it is this connection's turn of the event loop. Refusing a request and dropping its body
   * takes time. If all refused clients were served in every turn, and came back at once, Raft would hardly get to run.
   */
  async #waitForTurn(): Promise<void> {
    this.#isWaitingForTurn = true;
    this.#pauseOrResumeReading();
    await waitForEventLoopTurn("refusal");
    this.#isWaitingForTurn = false;
    this.#pauseOrResumeReading();
  }

  #handleHalfClose(): void {
    this.#isHalfClosedByClient = true;
    this.#inFlightRequest?.emit("hangUp");
    if (this.#inFlightRequest === null) this.#end();
    // Abort a streamed response: an idle watch writes nothing, so it would never notice that its client is gone.
    else if (this.#inFlightRequest.isStreamingResponse) this.#socket.destroy();
    // A half-closed client may still be reading, so allow time for the response.
    else this.#options.setCloseTimeout(REQUEST_TIMEOUT_MS);
  }

  async #serve(head: Http1RequestHead, reader: RequestReader): Promise<void> {
    const { memoryAccount, handleRequest, setCloseTimeout } = this.#options;
    const exchange = (this.#inFlightRequest = new InFlightRequest());
    const hold = (bytes: number): void => {
      if (exchange.destroyed) return;
      exchange.chargedMemoryBytes += bytes;
      memoryAccount.charge(bytes);
    };
    exchange.chargedMemoryBytes = reader.estimatedMemoryBytes;
    setCloseTimeout(this.#isHalfClosedByClient ? REQUEST_TIMEOUT_MS : null);
    const onHangUp = (listener: () => void): void =>
      this.#isHalfClosedByClient ? listener() : void exchange.once("hangUp", listener);
    if (this.#bodyMemory?.isGranted === false) {
      await new Promise<void>((resolve) => (this.#onBodyMemoryGranted = resolve));
      if (exchange.destroyed) return;
    }
    const request = {
      ...head,
      body: reader.takeBody(),
      connection: this.#socket,
      responseEvents: exchange,
      onHangUp,
      ...(!head.isHttp10 && { beginChunk: (bytes: number) => exchange.chunks.begin(bytes) }),
      chargeMemory: hold,
      abortUnread: () => memoryAccount.closeConnection(UNREAD_RESPONSE_REASON),
    };
    const response = await handleRequest(request);
    this.#releaseBodyMemory();
    const keepsAlive = await this.#sendResponse(head, response, exchange);
    if (!keepsAlive) {
      this.#closeExchange();
      return this.#end();
    }
    setCloseTimeout(IDLE_TIMEOUT_MS);
    // Backpressure: serve no further request until the socket has accepted this response.
    if (this.#unsentBytes > 0) await new Promise((sent) => exchange.once("drain", sent).once("close", sent));
    // Serve one pipelined request per turn of the event loop, so that other work is not starved.
    if (this.#pipelinedChunks.length > 0) await new Promise((resolve) => setImmediate(resolve));
    this.#closeExchange();
    this.#serveNext();
  }

  #serveNext(): void {
    if (this.#socket.destroyed) return;
    if (this.#isDraining) return this.#end();
    this.#options.memoryAccount.charge(-this.#pipelinedBytes);
    this.#pipelinedBytes = 0;
    for (const bytes of this.#pipelinedChunks.splice(0)) this.receive(bytes);
    this.#chargePipelinedBytes(0);
    if (this.#isHalfClosedByClient && this.#inFlightRequest === null) this.#end();
  }

  /** Sends the response. Resolves to whether the connection stays open for another request. */
  async #sendResponse(
    head: Http1RequestHead,
    response: Response,
    exchange: InFlightRequest,
  ): Promise<boolean> {
    const isOpenEnded = response.headers.has("transfer-encoding");
    const wantsMore = head.isHttp10
      ? headerHasToken(head, "connection", "keep-alive") && !isOpenEnded
      : !headerHasToken(head, "connection", "close");
    const keepsAlive = wantsMore && !this.#isDraining && !this.#bodyBuffer.isOversized;
    const connection = `connection: ${keepsAlive ? "keep-alive" : "close"}`;
    if (!isOpenEnded) {
      const body = Buffer.from(await response.arrayBuffer());
      const start = encodeResponseHead(response, [connection, `content-length: ${body.length}`]);
      this.#write(head.method === "HEAD" ? start : Buffer.concat([start, body]));
      return keepsAlive;
    }
    exchange.isStreamingResponse = true;
    if (this.#isHalfClosedByClient) setImmediate(() => this.#socket.destroy());
    if (head.isHttp10) response.headers.delete("transfer-encoding");
    this.#write(encodeResponseHead(response, [connection]));
    const isComplete = await streamResponseBody(response, exchange, (chunk) =>
      head.isHttp10 ? this.#write(chunk) : this.#writeAll(exchange.chunks.encode(chunk)),
    );
    exchange.isStreamingResponse = false;
    // The client must be able to tell a complete body from a failed one. In HTTP/1.1, only a complete body gets the
    // terminating chunk. HTTP/1.0 has no chunks, so a failure is signalled by resetting the connection. The reset may
    // discard bytes that the client has not read yet.
    if (!isComplete && head.isHttp10) this.#socket.destroy();
    else if (isComplete && !head.isHttp10) this.#writeAll(exchange.chunks.encode(Buffer.alloc(0)));
    return keepsAlive && isComplete;
  }

  #closeExchange(): void {
    const exchange = this.#inFlightRequest;
    if (exchange === null) return;
    this.#inFlightRequest = null;
    exchange.destroyed = true;
    this.#options.memoryAccount.charge(-exchange.chargedMemoryBytes);
    exchange.emit("close");
  }

  #refuse({ status, message }: BadRequest): void {
    if (status === null) return this.#end();
    const lines = ["connection: close", `content-length: ${message.length + 1}`];
    const head = encodeResponseHead(new Response(null, { status }), lines);
    this.#stopServing();
    void this.#waitForTurn().then(() => {
      this.#write(Buffer.concat([head, Buffer.from(`${message}\n`)]));
      return this.#socket.end();
    });
  }

  /** Closes the connection gracefully. `destroy` would look like a network failure to the client. */
  #end(): void {
    if (this.#hasEnded || this.#socket.destroyed) return;
    this.#stopServing();
    this.#socket.end();
  }

  /** Drops what has arrived, and whatever else arrives. */
  #stopServing(): void {
    this.#hasEnded = true;
    // A slow client gets as long to read its last response as any other.
    this.#options.setCloseTimeout(this.#unsentBytes > 0 ? IDLE_TIMEOUT_MS : REQUEST_TIMEOUT_MS);
    this.#options.memoryAccount.charge(-(this.#reader?.estimatedMemoryBytes ?? 0));
    this.#reader = null;
    this.#releaseBodyMemory();
    this.#pipelinedChunks.length = 0;
    this.#chargePipelinedBytes(-this.#pipelinedBytes);
  }

  #writeAll(parts: readonly Uint8Array[]): boolean {
    return !parts.map((part) => this.#write(part)).includes(false);
  }

  #write(bytes: Uint8Array): boolean {
    if (this.#socket.destroyed || this.#socket.write(bytes)) return true;
    this.#unsentBytes += bytes.length;
    this.#options.memoryAccount.chargeUnsent(bytes.length);
    return false;
  }
}

function headerHasToken({ header }: Http1RequestHead, name: string, token: string): boolean {
  return (header(name) ?? "").split(",").some((each) => each.trim().toLowerCase() === token);
}

function encodeResponseHead({ status, headers }: Response, more: readonly string[]): Buffer {
  const lines = [`HTTP/1.1 ${status} ${REASON_PHRASES[status] ?? ""}`, ...more];
  for (const [name, value] of headers.entries()) lines.push(`${name}: ${value}`);
  return Buffer.from(`${lines.join("\r\n")}\r\n\r\n`, "latin1");
}

/** The few HTTP reason phrases that users' scripts look for. node:http has the full list, but is slow to load. */
const REASON_PHRASES: Readonly<Record<number, string>> = {
  200: "OK",
  400: "Bad Request",
  404: "Not Found",
  429: "Too Many Requests",
  503: "Service Unavailable",
};

/** The destination of a streamed body. It emits "drain" and "close" like a ByteStream. */
type ResponseEventEmitter = EventEmitter & Pick<ByteStream, "destroyed">;

/** Streams a body, and waits for "drain" whenever `send` returns false. Resolves to false only if reading the body fails. */
export async function streamResponseBody(
  { body }: Response,
  receiver: ResponseEventEmitter,
  send: (chunk: Uint8Array) => boolean,
): Promise<boolean> {
  if (body === null) return true;
  const reader = body.getReader();
  let goOn: (() => void) | null = null;
  receiver.on("drain", () => goOn?.());
  // `cancel` rejects if the body has already failed, which is handled below.
  const cancel = (): Promise<void> => reader.cancel().catch(() => {});
  receiver.on("close", () => {
    void cancel();
    goOn?.();
  });
  if (receiver.destroyed) await cancel();
  for (;;) {
    const read = await reader.read().catch(() => null);
    if (read === null || read.done) return read !== null;
    if (read.value.length === 0 || send(read.value) || receiver.destroyed) continue;
    await new Promise<void>((resolve) => {
      goOn = resolve;
    });
  }
}
