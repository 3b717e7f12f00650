/**
 * The JSON gateway to etcd's API, for programs without gRPC:
 *
 *   $ curl localhost:8001/v3/kv/put -d '{"key": "Zm9v", "value": "YmFy"}'
 *   {"header":{"cluster_id":"…","member_id":"1","revision":"2","raft_term":"1"}}
 *
 * Each request becomes an in-process gRPC call, so it gets the same permission checks and errors. Keys and values are
 * in base64, 64-bit integers are strings, and default values are omitted. key-calls.ts has the exceptions.
 */
import type protobuf from "protobufjs";
import { requireDefined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { HttpHandler, HttpRequest } from "../../net/grpc/http1/http1.ts";
import {
  MemorySemaphore,
  ClientMemoryQuota,
  type MemoryReservation,
} from "../../net/grpc/http2/memory-semaphore.ts";
import { lengthPrefixOf } from "../../net/grpc/message.ts";
import { GrpcError, isDataLoss, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { METHODS } from "../../net/methods.ts";
import { nativeSchema } from "../../net/wire/definition.ts";
import { etcdSchema, resolveSchemaMethod } from "../../net/wire/etcd-schema.ts";
import { jsonRequestTimeoutMs } from "./json-deadline.ts";
import { jsonToProtobuf } from "./json-request.ts";
import { JsonResponseConverter } from "./json-response.ts";
import { isKeyCall, schemaWithTextKeys, statusOfKeyReply } from "./key-calls.ts";
import { LongLineMemory } from "./long-line.ts";
import { acquireGatewayClient } from "./gateway-clients.ts";
import { ProcessLocal } from "../../base/process/process-local.ts";
import { metadataOfJsonRequest } from "./json-metadata.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";

/** Maps an HTTP path to its gRPC method, "package.Service/Method". */
const GRPC_METHOD_BY_HTTP_PATH: ReadonlyMap<string, string> = new Map(
  [...METHODS].flatMap(([path, { jsonGatewayPaths = [] }]) =>
    jsonGatewayPaths.map((each) => [`/v3/${each}`, path.slice(1)] as const),
  ),
);

/** Maps gRPC statuses to HTTP statuses, as in https://github.com/googleapis/googleapis/blob/master/google/rpc/code.proto */
const HTTP_STATUS_BY_GRPC_CODE: ReadonlyMap<number, number> = new Map([
  [STATUS.ok, 200],
  [STATUS.cancelled, 499],
  [STATUS.invalidArgument, 400],
  [STATUS.deadlineExceeded, 504],
  [STATUS.notFound, 404],
  [STATUS.alreadyExists, 409],
  [STATUS.permissionDenied, 403],
  [STATUS.unauthenticated, 401],
  [STATUS.resourceExhausted, 429],
  [STATUS.failedPrecondition, 400],
  [STATUS.aborted, 409],
  [STATUS.outOfRange, 400],
  [STATUS.unimplemented, 501],
  [STATUS.unavailable, 503],
]);

/** The largest response that is sent without chunked transfer encoding. */
const MAX_UNCHUNKED_BYTES = 512 * 1024;

/**
 * The size of a large response's chunks, except the first chunk. It is small to save memory: with many concurrent
 * clients, larger chunks would live long enough to survive minor garbage collections.
 */
const CHUNK_BYTES = 32 * 1024;

/** The text around each response of a stream. */
const LINE_START = '{"result":';
const LINE_END = "}\n";

/**
 * Spreads JSON decoding and encoding over event loop turns. Converting many large requests in one turn could delay
 * heartbeats and cause an election.
 */
const jsonConversionQueue = new ProcessLocal(() => new FairScheduler());

/** A call whose response may be large reserves this much of `responseMemorySemaphore`, until the response's first chunk is encoded. */
const BYTES_RESERVED_PER_LARGE_RESPONSE = 1024 * 1024;
/** Any other call that ends soon reserves this much, for the two ends of its connection in this process. */
const BYTES_RESERVED_PER_CALL = 32 * 1024;
const responseMemorySemaphore = new ProcessLocal(() => {
  const { queueBytes } = memoryShares.get();
  return new MemorySemaphore({
    totalBytes: queueBytes,
    perClientBytes: queueBytes / 2,
    reservationTimeoutMs: 1000,
  });
});
const memoryBudgetByConnection = new WeakMap<ByteStream, ClientMemoryQuota>();

/** Cached protobuf method definitions, keyed by "package.Service/Method". */
const methodDefinitionCache = new Map<string, protobuf.Method>();

const WEBSOCKET_UNSUPPORTED_ERROR = new GrpcError(
  STATUS.unimplemented,
  "WebSockets are not supported: send a POST to this path and read its lines, or use gRPC",
);

const QUERY_UNSUPPORTED_ERROR = new GrpcError(
  STATUS.invalidArgument,
  "this call takes no query string: give its arguments as JSON in the body",
);

/** Returns the gateway's HTTP handler. `serve` attaches an in-memory connection to this process's gRPC server. */
export function jsonGateway(serve: (connection: ByteStream) => void): HttpHandler {
  return async (request) => {
    const method = GRPC_METHOD_BY_HTTP_PATH.get(
      request.target.replace(/\?.*/, "").replace("/v3beta/", "/v3/"),
    );
    if (method === undefined) return jsonErrorResponse(new GrpcError(STATUS.notFound, "Not Found"));
    if (request.header("upgrade")?.toLowerCase() === "websocket")
      return jsonErrorResponse(WEBSOCKET_UNSUPPORTED_ERROR);
    if (request.method !== "POST")
      return jsonErrorResponse(new GrpcError(STATUS.unimplemented, "Method Not Allowed"));
    if (isKeyCall(method) && request.target.includes("?")) return jsonErrorResponse(QUERY_UNSUPPORTED_ERROR);
    let claim: MemoryReservation | null = null;
    try {
      const { mayHaveLargeResponse = false, mayBlockIndefinitely = false } = METHODS.get(`/${method}`) ?? {};
      if (mayHaveLargeResponse)
        claim = await reserveResponseMemory(request, BYTES_RESERVED_PER_LARGE_RESPONSE);
      else if (!mayBlockIndefinitely) claim = await reserveResponseMemory(request, BYTES_RESERVED_PER_CALL);
      return await callGrpcMethod(request, method, serve, () => claim?.release());
    } catch (error) {
      if (error instanceof GrpcError) return jsonErrorResponse(error);
      throw error;
    } finally {
      claim?.release();
    }
  };
}

/** Resolves when memory for the request's response has been reserved. */
async function reserveResponseMemory({ connection }: HttpRequest, bytes: number): Promise<MemoryReservation> {
  const share =
    memoryBudgetByConnection.get(connection) ?? new ClientMemoryQuota(responseMemorySemaphore.get());
  memoryBudgetByConnection.set(connection, share);
  const granted = Promise.withResolvers<void>();
  const claim = share.reserve(bytes, granted.resolve);
  if (!claim.isGranted) await granted.promise;
  return claim;
}

async function callGrpcMethod(
  request: HttpRequest,
  name: string,
  serve: (connection: ByteStream) => void,
  onDelayed: () => void,
): Promise<Response> {
  const method = methodDefinitionCache.getOrInsertComputed(name, lookUpMethodDefinition);
  const { requestStream, responseStream } = method;
  const timeoutMs = jsonRequestTimeoutMs(request);
  const metadata = metadataOfJsonRequest(request);
  const requests = await runOnScheduler(request, () =>
    encodeGrpcRequests(method, request.body, isKeyCall(name)),
  );
  throwIfDisconnected(request);
  const type = requireDefined(method.resolvedResponseType, "the method has a response");
  const form = name.startsWith("raft.") ? "raft" : "etcd";
  const { client, release } = acquireGatewayClient(
    request.connection,
    serve,
    jsonConversionQueue.get().clock,
  );
  const isStream = requestStream === true || responseStream === true;
  const { beginChunk } = request;
  const longLine =
    isStream && beginChunk ? new LongLineMemory(request, jsonConversionQueue.get().clock) : null;
  let status = 200;
  const responses = new JsonResponseConverter(type, form, {
    onNativeResponse: (reply) => {
      if (isKeyCall(name)) status = httpStatusOf(statusOfKeyReply(reply));
    },
    startCall: (handler) => client.call(`/${name}`, { timeoutMs, metadata }, handler),
    adjustBufferedBytes: request.chargeMemory,
    onDelayedByRateLimit: onDelayed,
    runOnScheduler: (work) => runOnScheduler(request, work),
    ...(longLine && {
      measuring: {
        reserve: (bytes) => longLine.reserve(bytes),
        onMeasured: (bytes) => beginChunk?.(LINE_START.length + bytes + LINE_END.length),
      },
    }),
  });
  const close = (): void => {
    request.responseEvents.off("close", close);
    const { isOver } = responses.call;
    if (!isOver) responses.call.cancel();
    release(isOver);
  };
  request.responseEvents.once("close", close);
  responses.call.send(requests, true);
  // Treat an HTTP/1 half-close as cancellation only for calls that may run long, such as Watch, Lock and those with
  // their own timeout. `nc` half-closes right after its request, and still expects the response.
  const mayRunLong = timeoutMs !== Infinity || METHODS.get(`/${name}`)?.mayBlockIndefinitely === true;
  if (mayRunLong) request.onHangUp?.(close);
  const body = new JsonResponseBody(responses, isStream, longLine, request.chargeMemory, close);
  let first: Buffer | null;
  try {
    first = await body.readFirstChunk();
  } catch (error) {
    // No chunk has been sent yet, so the error can still set the HTTP status.
    if (isStream && error instanceof GrpcError) return jsonErrorResponse(error, errorLine(error));
    throw error;
  }
  // The answer has come in time. How long the client takes to read it does not count.
  if (!isStream) responses.call.dropDeadline();
  const headers = { "content-type": "application/json" };
  if (isStream || responses.isMidMessage) {
    const chunks = new ReadableStream(body, { highWaterMark: 0 });
    return new Response(chunks, { headers: { ...headers, "transfer-encoding": "chunked" } });
  }
  close();
  return new Response(first, { status, headers });
}

async function runOnScheduler<R>(request: HttpRequest, work: () => R): Promise<R> {
  const checked = (): R => {
    throwIfDisconnected(request);
    return work();
  };
  return jsonConversionQueue.get().canRunNow
    ? checked()
    : jsonConversionQueue.get().run(checked, request.connection);
}

function throwIfDisconnected({ responseEvents }: HttpRequest): void {
  if (responseEvents.destroyed) throw new GrpcError(STATUS.cancelled, "the client has given up");
}

/** The HTTP body of a call: one JSON response, or one line per response of a stream. */
class JsonResponseBody {
  readonly cancel: () => void;
  readonly #converter: JsonResponseConverter;
  readonly #isStreamingRpc: boolean;
  readonly #longLine: LongLineMemory | null;
  readonly #adjustBufferedBytes: (bytes: number) => void;
  #firstChunk: Buffer | null = null;
  /** Whether a response message has been sent only in part. */
  #isMidMessage = false;
  /**
   * Set after a DATA_LOSS error has been written into the body. Status 200 has already been sent by then, so the next
   * `pull` aborts the transfer to signal the failure.
   */
  #dataLossErrorSentInBody: GrpcError | null = null;

  constructor(
    responses: JsonResponseConverter,
    isStream: boolean,
    longLine: LongLineMemory | null,
    hold: (bytes: number) => void,
    cancel: () => void,
  ) {
    this.#converter = responses;
    this.#isStreamingRpc = isStream;
    this.#longLine = longLine;
    this.#adjustBufferedBytes = hold;
    this.cancel = cancel;
  }

  /** Resolves to the first chunk. Rejects with GrpcError. */
  async readFirstChunk(): Promise<Buffer | null> {
    return (this.#firstChunk = await this.#readNextChunk());
  }

  async pull(controller: ReadableStreamDefaultController<Uint8Array>): Promise<void> {
    if (this.#dataLossErrorSentInBody !== null) throw this.#dataLossErrorSentInBody;
    try {
      const chunk = this.#firstChunk ?? (await this.#readNextChunk());
      this.#firstChunk = null;
      if (chunk === null) controller.close();
      else controller.enqueue(chunk);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      if (this.#isMidMessage && isDataLoss(error)) {
        this.#dataLossErrorSentInBody = error;
        return controller.enqueue(Buffer.from(`\n${errorLine(error)}`));
      }
      if (this.#isMidMessage || !this.#isStreamingRpc) throw error;
      controller.enqueue(Buffer.from(errorLine(error)));
      controller.close();
    }
  }

  get #maxChunkLength(): number {
    if (this.#isMidMessage) return CHUNK_BYTES;
    // A line of a stream is built whole, unless it is large. Its parts then form one HTTP chunk (long-line.ts).
    if (this.#isStreamingRpc) return this.#converter.isLargeMessage ? CHUNK_BYTES : Infinity;
    return MAX_UNCHUNKED_BYTES;
  }

  async #readNextChunk(): Promise<Buffer | null> {
    const responses = this.#converter;
    const parts: string[] = [];
    let length = 0;
    try {
      do {
        const chunk = await responses.nextJsonChunk();
        if (chunk === null) {
          this.cancel();
          return null;
        }
        this.#adjustBufferedBytes(chunk.length);
        length += chunk.length;
        parts.push(chunk);
      } while (responses.isMidMessage && length < this.#maxChunkLength);
    } catch (error) {
      this.cancel();
      throw error;
    } finally {
      this.#adjustBufferedBytes(-length);
    }
    const wasCut = this.#isMidMessage;
    this.#isMidMessage = responses.isMidMessage;
    if (this.#isMidMessage) this.#longLine?.awaitReader();
    else this.#longLine?.release();
    if (this.#isStreamingRpc && !wasCut) parts.unshift(LINE_START);
    if (this.#isStreamingRpc && !this.#isMidMessage) parts.push(LINE_END);
    // Write the parts straight into the buffer, because joining them first would copy them twice.
    const bytes = Buffer.allocUnsafe(parts.reduce((sum, part) => sum + Buffer.byteLength(part), 0));
    parts.reduce((at, part) => at + bytes.write(part, at), 0);
    return bytes;
  }
}

/** Returns the protobuf definition of the method `name`, given as "package.Service/Method". */
function lookUpMethodDefinition(name: string): protobuf.Method {
  const [service = "", method = ""] = name.split("/");
  const ownSchema = isKeyCall(name) ? schemaWithTextKeys : nativeSchema;
  const root = name.startsWith("raft.") ? ownSchema() : etcdSchema();
  return resolveSchemaMethod(root.resolveAll(), service, method);
}

/** Converts a JSON body to length-prefixed gRPC messages. Throws GrpcError if a request is invalid. */
function encodeGrpcRequests(
  { name, resolvedRequestType, requestStream }: protobuf.Method,
  body: Buffer,
  refusesUnknownFields: boolean,
): Buffer {
  try {
    const messages = jsonToProtobuf(
      requireDefined(resolvedRequestType, `${name} has no request`),
      body,
      refusesUnknownFields,
    );
    if (messages.length > 1 && requestStream !== true)
      throw new GrpcError(
        STATUS.invalidArgument,
        `${name} takes one request, but the body has ${messages.length}`,
      );
    return Buffer.concat(messages.flatMap((message) => [lengthPrefixOf(message.length), message]));
  } catch (error) {
    if (error instanceof RaftKvError) throw new GrpcError(STATUS.invalidArgument, error.message);
    throw error;
  }
}

/** Returns an error as JSON, with the HTTP status that fits it. */
export function jsonErrorResponse(error: GrpcError, text: string = errorToJson(error)): Response {
  return new Response(text, {
    status: httpStatusOf(error.status),
    headers: { "content-type": "application/json" },
  });
}

function httpStatusOf(grpcStatus: number): number {
  return HTTP_STATUS_BY_GRPC_CODE.get(grpcStatus) ?? 500;
}

/** Formats an error as the final line of a streamed response. */
function errorLine(error: GrpcError): string {
  return `{"error":${errorToJson(error)}}\n`;
}

function errorToJson({ status, message }: GrpcError): string {
  return JSON.stringify({ code: status, message });
}
