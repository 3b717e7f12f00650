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
import { LENGTH_PREFIX_BYTES, lengthPrefixOf } from "../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { METHODS } from "../../net/methods.ts";
import { nativeSchema } from "../../net/wire/definition.ts";
import { etcdSchema } from "../../net/wire/etcd-schema.ts";
import { resolveSchemaMethod } from "../../net/wire/schema.ts";
import { jsonRequestTimeoutMs } from "./json-deadline.ts";
import { jsonToProtobuf } from "./json-request.ts";
import { JsonResponseConverter } from "./json-response.ts";
import { parseConditionalWrite, serveConditionalWrite } from "./conditional-write.ts";
import { completeKeyReply, isKeyCall, schemaWithTextKeys } from "./key-calls.ts";
import { CLIENT_GONE_ERROR, GatewaySlots } from "./gateway-slots.ts";
import { BodyLayout, JsonResponseBody } from "./json-body.ts";
import { errorLine, httpStatusOfReplyCode, jsonErrorResponse } from "./json-errors.ts";
import { acquireGatewayClient } from "./gateway-clients.ts";
import { ProcessLocal } from "../../base/process/process-local.ts";
import { metadataOfJsonRequest } from "./json-metadata.ts";

/** Maps an HTTP path to its gRPC method, "package.Service/Method". */
const GRPC_METHOD_BY_HTTP_PATH: ReadonlyMap<string, string> = new Map(
  [...METHODS].flatMap(([path, { jsonGatewayPaths = [] }]) =>
    jsonGatewayPaths.map((each) => [`/v3/${each}`, path.slice(1)] as const),
  ),
);

/**
 * Spreads JSON decoding and encoding over event loop turns. Converting many large requests in one turn could delay
 * heartbeats and cause an election.
 */
const jsonConversionQueue = new ProcessLocal(() => new FairScheduler());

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
    if (method.startsWith("raft.") && request.target.includes("?"))
      return jsonErrorResponse(QUERY_UNSUPPORTED_ERROR);
    const slots = new GatewaySlots(request);
    request.responseEvents.once("close", () => slots.close());
    try {
      if (METHODS.get(`/${method}`)?.mayBlockIndefinitely !== true) await slots.enterForCall();
      return await callGrpcMethod(request, method, serve, slots);
    } catch (error) {
      slots.releaseResponse();
      if (error instanceof GrpcError) return jsonErrorResponse(error);
      throw error;
    } finally {
      slots.releaseCall();
    }
  };
}

async function callGrpcMethod(
  request: HttpRequest,
  name: string,
  serve: (connection: ByteStream) => void,
  slots: GatewaySlots,
): Promise<Response> {
  const method = methodDefinitionCache.getOrInsertComputed(name, lookUpMethodDefinition);
  const { requestStream, responseStream } = method;
  const timeoutMs = jsonRequestTimeoutMs(request);
  const metadata = metadataOfJsonRequest(request);
  const { requests, write } = await runOnScheduler(request, () => {
    const requests = encodeGrpcRequests(method, request.body);
    return { requests, write: parseConditionalWrite(method, requests.subarray(LENGTH_PREFIX_BYTES)) };
  });
  throwIfDisconnected(request);
  const type = requireDefined(method.resolvedResponseType, "the method has a response");
  const form = name.startsWith("raft.") ? "raft" : "etcd";
  const { client, release } = acquireGatewayClient(
    request.connection,
    serve,
    jsonConversionQueue.get().clock,
  );
  if (write !== null) {
    const onDelayedByRateLimit = (): void => slots.releaseCall();
    const reply = serveConditionalWrite(write, {
      client,
      timeoutMs,
      metadata,
      request,
      onDelayedByRateLimit,
    });
    return reply.finally(() => release(!request.responseEvents.destroyed));
  }
  const isStream = requestStream === true || responseStream === true;
  const layout = new BodyLayout(request, isStream, form);
  const responses: JsonResponseConverter = new JsonResponseConverter(type, form, {
    completeNativeResponse: (reply) => completeKeyReply(name, reply),
    startCall: (handler) => client.call(`/${name}`, { timeoutMs, metadata }, handler),
    adjustBufferedBytes: request.chargeMemory,
    onDelayedByRateLimit: () => slots.releaseCall(),
    runOnScheduler: (work) => runOnScheduler(request, work),
    admit: (bytes) => {
      // The answer has come in time. How long it waits for memory, or for its client, does not count.
      if (!isStream) responses.call.dropDeadline();
      return slots.enterForResponse(layout.bytesToHold(bytes));
    },
    onMeasured: layout.onMeasured,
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
  const body = new JsonResponseBody(responses, layout, slots, request, close);
  let first: Buffer | null;
  try {
    first = await body.readFirstChunk();
  } catch (error) {
    // No chunk has been sent yet, so the error can still set the HTTP status.
    if (isStream && error instanceof GrpcError) return jsonErrorResponse(error, errorLine(error));
    throw error;
  }
  slots.onPartWritten(first?.length ?? 0);
  const headers = { "content-type": "application/json" };
  if (isStream || responses.isMidMessage) {
    const chunks = new ReadableStream(body, { highWaterMark: 0 });
    return new Response(chunks, { headers: { ...headers, "transfer-encoding": "chunked" } });
  }
  close();
  return new Response(first, { status: httpStatusOfReplyCode(responses.replyCode), headers });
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
  if (responseEvents.destroyed) throw CLIENT_GONE_ERROR;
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
): Buffer {
  try {
    const messages = jsonToProtobuf(requireDefined(resolvedRequestType, `${name} has no request`), body);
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
