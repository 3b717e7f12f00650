/** Serves HTTP/2 requests that are not gRPC, such as those of browsers and health checks. */
import { EventEmitter } from "node:events";
import { CHUNK_OVERHEAD_BYTES, MAX_UNRESERVED_BODY_BYTES } from "./http1-request.ts";
import { streamResponseBody, UNREAD_RESPONSE_REASON, type HttpHandler } from "./http1.ts";
import { ERROR_CODE, StreamError } from "../http2/frame.ts";
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { checkTrailers, headerValue, type RequestHead } from "../http2/request-head.ts";
import type { Stream, StreamListener } from "../http2/stream.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { MemoryReservation } from "../http2/memory-semaphore.ts";

const NO_HEADER_FIELDS: CacheableHeaders = [];

/** Buffers one non-gRPC HTTP/2 request, passes it to the HTTP handler, and sends the response. */
export class HttpCall extends EventEmitter implements StreamListener {
  readonly #connection: ByteStream;
  readonly #stream: Stream;
  readonly #head: RequestHead;
  readonly #httpHandler: HttpHandler;
  readonly #maxBodyBytes: number;
  readonly #body: Buffer[] = [];
  #bodyBytes = 0;
  /** The memory for a large body, from its first bytes until the response begins. */
  #bodyMemory: MemoryReservation | null = null;

  constructor(
    connection: ByteStream,
    stream: Stream,
    head: RequestHead,
    handle: HttpHandler,
    maxBodyBytes: number,
  ) {
    super();
    this.#connection = connection;
    this.#stream = stream;
    this.#head = head;
    this.#httpHandler = handle;
    this.#maxBodyBytes = maxBodyBytes;
  }

  get destroyed(): boolean {
    return this.#stream.isClosed;
  }

  onHeaders(fields: readonly HeaderField[], isLast: boolean): void {
    checkTrailers(fields, isLast);
    this.onRequestComplete();
  }

  onData(bytes: Buffer, start: number, end: number, isLast: boolean): void {
    this.#bodyBytes += end - start;
    if (this.#bodyBytes <= this.#maxBodyBytes) {
      this.#stream.chargeMemory(end - start + CHUNK_OVERHEAD_BYTES);
      this.#body.push(Buffer.from(bytes.subarray(start, end)));
    }
    if (isLast) this.onRequestComplete();
    else this.#openWindowForBody();
  }

  /** Reserves memory for a large body. With that, the client may send all of it, which saves a far one many round trips. */
  #openWindowForBody(): void {
    const stream = this.#stream;
    if (this.#bodyBytes <= MAX_UNRESERVED_BODY_BYTES) return stream.replenishWindow();
    const declaredBytes = Number(headerValue(this.#head.fields, "content-length")) || 0;
    const bytes = Math.min(this.#maxBodyBytes, Math.max(declaredBytes, this.#bodyBytes));
    const open = (): void => {
      stream.growReceiveWindowTo(bytes - this.#bodyBytes);
      stream.replenishWindow();
    };
    this.#bodyMemory ??= stream.memory.httpBodyMemory.reserve(bytes, open);
    this.#bodyMemory.growTo(bytes);
    if (this.#bodyMemory.isGranted) open();
  }

  onDrained(): void {
    this.emit("drain");
  }

  onClosed(): void {
    this.#bodyMemory?.release();
    this.emit("close");
  }

  /** Checks the complete request against its content-length, and serves it. */
  onRequestComplete(): void {
    const length = headerValue(this.#head.fields, "content-length");
    if (length !== null && Number(length) !== this.#bodyBytes) {
      throw new StreamError(
        ERROR_CODE.protocol,
        `content-length is ${length}, but the body has ${this.#bodyBytes}`,
      );
    }
    void this.#serveRequest();
  }

  async #serveRequest(): Promise<void> {
    const { method, path: target, fields } = this.#head;
    this.#stream.markHandlerRunning();
    const header = (name: string): string | null => {
      return headerValue(fields, name) ?? (name === "host" ? headerValue(fields, ":authority") : null);
    };
    const request = {
      method,
      target,
      header,
      headerNames: () => new Set(fields.map(({ name }) => name)),
      body: Buffer.concat(this.#body.splice(0)),
      connection: this.#connection,
      responseEvents: this,
      chargeMemory: (bytes: number) => this.#stream.chargeMemory(bytes),
      abortUnread: () => {
        this.#stream.memory.reportRefusal(UNREAD_RESPONSE_REASON);
        this.#stream.reset(ERROR_CODE.internal, UNREAD_RESPONSE_REASON);
      },
    };
    const isTooLarge = this.#bodyBytes > this.#maxBodyBytes;
    const response = isTooLarge ? new Response(null, { status: 413 }) : await this.#httpHandler(request);
    this.#bodyMemory?.release();
    if (response.headers.has("transfer-encoding")) {
      response.headers.delete("transfer-encoding");
      this.#sendHeaders(response, false);
      const isComplete = await streamResponseBody(response, this, (chunk) => {
        this.#stream.sendData(chunk);
        return this.#stream.sendQueue.length === 0;
      });
      if (isComplete) this.#stream.sendData(NO_BODY, true);
      else this.#stream.reset(ERROR_CODE.internal, "the answer has failed");
    } else {
      const body = method === "HEAD" ? NO_BODY : Buffer.from(await response.arrayBuffer());
      this.#sendHeaders(response, body.length === 0);
      if (body.length > 0) this.#stream.sendData(body, true);
    }
    this.#stream.markHandlerFinished();
  }

  #sendHeaders({ status, headers }: Response, isLast: boolean): void {
    const fields = [new HeaderField(":status", String(status))];
    for (const [name, value] of headers.entries()) fields.push(new HeaderField(name, value));
    this.#stream.sendHeaders(NO_HEADER_FIELDS, fields, isLast);
  }
}

const NO_BODY = Buffer.alloc(0);
