import type { Clock } from "../../../base/clock.ts";
import type { BytesOrProducer } from "../../../net/grpc/http2/stream.ts";
import { LENGTH_PREFIX_BYTES, lengthPrefixOf } from "../../../net/grpc/message.ts";
import type { Metadata } from "../../../net/grpc/metadata.ts";
import type { CallHandler, ChunkedMessage, ServerCall } from "../../../net/grpc/server/server-call.ts";
import type { GrpcServerOptions } from "../../../net/grpc/server/server.ts";
import { toGrpcErrorOrNull, GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { CallMemory } from "../../../net/grpc/server/call-memory.ts";
import { CallRecord } from "../../../net/grpc/server/call-record.ts";

export const CHUNK_RETRY_DELAY_MS = 5;

export const UNLIMITED_MEMORY: Partial<CallMemory> = {
  reserveForHandler: () => true,
  releaseHandlerMemory: () => {},
  keepRequestMemoryUntilHandlerRuns: () => {},
  releaseRequestMemory: () => {},
  waitForResponseMemory: async () => {},
};

export interface UnaryRequest {
  readonly path: string;
  readonly message: Buffer;
  readonly metadata: Metadata;
  /** The timeout that the client sends to the server; null if it sends none. */
  readonly timeoutMs: number | null;
}

/**
 * The server side of a simulated unary call. It implements the parts of `ServerCall` that authentication and the
 * handlers use.
 */
export class SimServerCall {
  readonly connection: object;
  readonly remainingMs: number | null;
  isDrained = true;
  readonly record: CallRecord = new CallRecord();
  readonly memory = UNLIMITED_MEMORY;
  isOver = false;
  onEnded: ServerCall["onEnded"] = null;
  protected handler: CallHandler | null = null;
  readonly #request: UnaryRequest;
  readonly #onOutcome: (outcome: Buffer | GrpcError) => void;
  readonly #sentChunks: Buffer[] = [];
  protected readonly clock: Clock;
  #isSendingChunkedMessage = false;

  constructor(
    clock: Clock,
    connection: object,
    request: UnaryRequest,
    answer: (outcome: Buffer | GrpcError) => void,
  ) {
    this.clock = clock;
    this.connection = connection;
    this.remainingMs = request.timeoutMs;
    this.#request = request;
    this.#onOutcome = answer;
  }

  serve({ methods, authorize }: GrpcServerOptions, isLastRequest: boolean = true): void {
    const { path, message } = this.#request;
    const call = this as unknown as ServerCall;
    this.runOrFailCall(() => {
      const method = methods.get(path);
      if (method === undefined) throw new GrpcError(STATUS.unimplemented, `unknown method ${path}`);
      authorize?.(call, path);
      const handler = (this.handler = method(call));
      handler.onMessage(message);
      if (isLastRequest) handler.onClientHalfClosed();
    });
  }

  header(name: string): string | null {
    const { path, metadata } = this.#request;
    return name === ":path" ? path : (metadata.find(([key]) => key === name)?.[1].toString() ?? null);
  }

  send(content: BytesOrProducer): void {
    this.#sentChunks.push(Buffer.from(typeof content === "function" ? content() : content));
  }

  sendChunked({ byteLength, chunks, release }: ChunkedMessage): void {
    this.send(lengthPrefixOf(byteLength));
    const rest = chunks[Symbol.iterator]();
    const sendRest = (): void => {
      this.runOrFailCall(() => {
        for (let chunk = rest.next(); chunk.done !== true; chunk = rest.next()) {
          // An empty chunk means that the data is not ready, for example while a damaged value is repaired. Retry
          // later.
          if (chunk.value.length === 0) return void this.clock.setTimer(CHUNK_RETRY_DELAY_MS, sendRest);
          this.send(chunk.value);
        }
        this.#isSendingChunkedMessage = false;
        this.end();
      });
      if (this.isOver) release?.();
    };
    this.#isSendingChunkedMessage = true;
    sendRest();
  }

  reply(message: Uint8Array): void {
    this.#end(Buffer.from(message));
  }

  end(): void {
    if (!this.#isSendingChunkedMessage)
      this.#end(Buffer.concat(this.#sentChunks).subarray(LENGTH_PREFIX_BYTES));
  }

  fail(error: GrpcError): void {
    this.#end(error);
  }

  failWithDeadlineExceeded(): void {
    this.fail(new GrpcError(STATUS.deadlineExceeded, "the deadline has passed"));
  }

  sendHeaders(): void {}
  attachTrafficCounters(): void {}
  markHandlerRunning(): void {}
  replenishWindow(): void {}

  chargeMemory(): void {}

  #end(outcome: Buffer | GrpcError): void {
    if (this.isOver) return;
    // Report the response's size, so that it counts towards rate limits on read bytes.
    if (!(outcome instanceof GrpcError)) this.record.onBytesSent?.(outcome.length);
    this.onEnded?.(outcome instanceof GrpcError ? outcome.status : STATUS.ok);
    this.#onOutcome(outcome);
    this.isOver = true;
  }

  protected runOrFailCall(work: () => void): void {
    try {
      work();
    } catch (error) {
      const known = toGrpcErrorOrNull(error);
      if (known === null) throw error;
      this.fail(known);
    }
  }
}
