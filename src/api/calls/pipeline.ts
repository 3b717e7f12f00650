/**
 * The stages of a gRPC call at a member. The method's declaration (net/methods.ts) configures each stage, and the
 * stages share the call's `record`.
 *
 *   admit       checks that the caller may call the method (auth/admit.ts); some methods leave this to "authorise"
 *   decode      decodes the request, once (request.ts)
 *   limit       applies the keys' rate limits (../limits/rate-gate.ts); a call without access to the keys is not charged
 *   authorise   checks the latest permissions
 *   gate        waits for the slot that the method declares (slots.ts)
 *   handle      runs the handler
 *   answer      sends the response (responses.ts) or an error status
 *   account     records the call's cost (../load/finished-calls.ts)
 *
 * RpcServer wraps every method in admit, limit and account. The stages are composed at startup, not for each call.
 */
import type { MethodDeclaration } from "../../net/declaration.ts";
import { ERROR_WIRE_MAPPINGS } from "../../net/wire/error-codes.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { toGrpcErrorOrNull } from "../../net/grpc/call-errors.ts";
import type { GrpcMethodImplementation, ServerCall } from "../../net/grpc/server/server-call.ts";
import { sendMessage } from "../../net/grpc/message.ts";
import { RPC } from "../../net/methods.ts";
import { RaftKvError, describeError } from "../../base/errors.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import {
  type ServerStreamHandler,
  type ServerStream,
  createStreamingMethod,
} from "../../net/grpc/server/streaming-method.ts";
import type { StoreAccess } from "./store-access.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { responseSizeEstimator } from "../etcd/kv/answer-size.ts";
import { checkHasLeaderIfRequired } from "../etcd/leader-requirement.ts";
import { schemaDecoder, cachingRequestDecoder, nativeMethodCodec } from "./request.ts";
import { slotSizerOf } from "./slots.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { sendBytes, sendReply } from "./responses.ts";
import { createUnaryMethod } from "../../net/grpc/server/unary-method.ts";
import {
  withMultiplexing,
  type MultiplexedRequestHandler,
} from "../../net/grpc/server/multiplexed-method.ts";
import type { PortGuard } from "../../auth/guard.ts";
import { requireDefined } from "../../base/assert.ts";

export type ServedMethod = readonly [path: string, method: GrpcMethodImplementation];

/**
 * Handles a unary call; `bytes` is the encoded request. Resolves to the response as an object, a Buffer or a
 * ChunkedMessage. Resolves to null if the handler has already sent the response.
 */
export type Handler<Request = unknown> = (
  request: Request,
  call: ServerCall,
  bytes: Buffer,
) => Promise<object | null>;

/** Handles a server-streaming call. A Buffer that it yields is an encoded response. */
export type YieldingHandler<Request = unknown> = (
  request: Request,
  call: ServerCall,
  signal: AbortSignal,
) => AsyncIterable<object>;

export interface CallPipelineDependencies {
  /** The queue that spreads client calls over event loop turns, so that they do not delay heartbeats. */
  readonly queue: FairScheduler;
  readonly requestLimits?: RequestLimits;
  /** Returns whether a leader is known. Without this function, a client's "hasleader" gRPC metadata is ignored. */
  readonly hasLeader?: (() => boolean) | undefined;
  /** Unlike `hasLeader`, this is false during an election. A unary call then fails at once, and its client can go elsewhere. */
  readonly knowsLeaderNow?: () => boolean;
  /** The state whose size decides the slots. A frontend has none. */
  readonly machine?: Pick<StateReader, "store"> | undefined;
  /** Checks permissions. Required for methods that are declared with `check: "linearizable"`. */
  readonly access?: Pick<StoreAccess, "catchUpAuthorizeAndRun"> | undefined;
  /**
   * Authorizes each call on a multiplexed stream, because authentication may have been enabled since the stream began.
   * Without a guard, all calls are allowed.
   */
  readonly guard?: Pick<PortGuard, "admit"> | null;
}

/** etcd's Lock and Election services replace these statuses with UNKNOWN, and keep only the error's message. */
const STATUSES_REPORTED_AS_UNKNOWN: ReadonlySet<number> = new Set([
  STATUS.invalidArgument,
  STATUS.notFound,
  STATUS.failedPrecondition,
  STATUS.permissionDenied,
  STATUS.unauthenticated,
]);

/** Creates a unary method that runs the handler. */
export function serveUnary<Request>(
  pipeline: CallPipelineDependencies,
  rpc: MethodDeclaration<Request>,
  handler: Handler<Request>,
): ServedMethod {
  const handle = withRequestChecks({ ...pipeline, hasLeader: pipeline.knowsLeaderNow }, rpc, handler);
  const respond = createResponseSender(rpc);
  const serve = (bytes: Buffer, call: ServerCall): void => {
    try {
      void handle(call, bytes).then(
        (response) => (response === null ? undefined : respond(call, response)),
        (error: unknown) => call.fail(toGrpcError(rpc, error)),
      );
    } catch (error) {
      call.fail(toGrpcError(rpc, error));
    }
  };
  // A Range needs no size estimate, because its response is built only when the client can receive it.
  const answerSize = rpc.path === RPC.KV.Range.path ? null : responseSizeEstimator(rpc);
  const method = createUnaryMethod(serve, isUrgentPeerMethod(rpc) ? null : pipeline.queue, answerSize);
  const borrowing: GrpcMethodImplementation = (call) => {
    call.canReuseRequestBuffer = true;
    return method(call);
  };
  if (rpc.isMultiplexed)
    return [rpc.path, withMultiplexing(method, serveMultiplexed(pipeline, rpc, handler))];
  return [rpc.path, rpc.allowsRequestBufferReuse ? borrowing : method];
}

/**
 * Serves unary calls that are multiplexed on one stream. Only members send such calls, so per-key permission checks,
 * rate limits and accounting are skipped.
 */
function serveMultiplexed<Request>(
  { guard }: CallPipelineDependencies,
  rpc: MethodDeclaration<Request>,
  handler: Handler<Request>,
): MultiplexedRequestHandler {
  const decode = schemaDecoder(rpc);
  const { responseSerialize } = requireDefined(nativeMethodCodec(rpc), `raft.proto lacks ${rpc.path}`);
  return (bytes, stream, answer) => {
    try {
      guard?.admit(stream, rpc.path, true);
      void handler(decode(bytes) as Request, stream, bytes).then(
        (response) =>
          answer(responseSerialize(requireDefined(response, "a multiplexed call has a response"))),
        (error: unknown) => answer(toGrpcError(rpc, error)),
      );
    } catch (error) {
      answer(toGrpcError(rpc, error));
    }
  };
}

/** Creates a server-streaming method. The handler sends its responses on the stream, which also signals cancellation. */
export function serveStream<Request>(
  pipeline: CallPipelineDependencies,
  rpc: MethodDeclaration<Request>,
  handler: (request: Request, stream: ServerStream) => Promise<void>,
): ServedMethod {
  const serve = async (stream: ServerStream): Promise<void> => {
    const handle = withRequestChecks(pipeline, rpc, (request) => handler(request, stream));
    for await (const bytes of stream) return handle(stream.call, bytes);
    throw new GrpcError(STATUS.internal, "no request message");
  };
  const mapped: ServerStreamHandler = (stream) =>
    serve(stream).catch((error: unknown) => Promise.reject(toGrpcError(rpc, error)));
  return [rpc.path, createStreamingMethod(mapped, pipeline.queue)];
}

/** Creates a server-streaming method of raft.proto. The handler resumes when its last response has left the send queue. */
export function serveYieldedResponses<Request>(
  pipeline: CallPipelineDependencies,
  rpc: MethodDeclaration<Request>,
  handler: YieldingHandler<Request>,
): ServedMethod {
  const { frameResponse } = requireDefined(nativeMethodCodec(rpc), `raft.proto lacks ${rpc.path}`);
  return serveStream(pipeline, rpc, async (request, stream) => {
    for await (const response of handler(request, stream.call, stream.signal)) {
      if (response instanceof Buffer) sendMessage(stream.call, response);
      else stream.call.send(frameResponse(response));
      await stream.waitUntilDrained();
    }
  });
}

export function isUrgentPeerMethod({ peer }: MethodDeclaration): boolean {
  return peer === "urgent" || peer === "commands";
}

/** Returns whether a method reports failures in its reply message instead of a gRPC status. */
export function reportsErrorsInReply({ service }: MethodDeclaration): boolean {
  return service === "FrontEnd" || service === "KeyValueStore";
}

function withRequestChecks<Request, Result>(
  { requestLimits, hasLeader, access, machine }: CallPipelineDependencies,
  rpc: MethodDeclaration<Request>,
  handler: (request: Request, call: ServerCall, bytes: Buffer) => Promise<Result>,
): (call: ServerCall, bytes: Buffer) => Promise<Result> {
  const decode = cachingRequestDecoder(rpc, requestLimits);
  const leader = hasLeader === undefined ? null : { hasLeader };
  const checker =
    rpc.check === "linearizable" ? requireDefined(access, `nothing checks the rights of ${rpc.path}`) : null;
  const withRightsCheck = (next: typeof handler): typeof handler =>
    checker === null
      ? next
      : (request, call, bytes) =>
          checker.catchUpAuthorizeAndRun(call, rpc.format.keys?.(request) ?? null, () =>
            next(request, call, bytes),
          );
  const sizeSlot = slotSizerOf(rpc);
  // After a wait, the handler reads a later state, so the caller's rights must hold for that state.
  const afterWait = withRightsCheck(handler);
  const gated: typeof handler = (request, call, bytes) => {
    const slot = sizeSlot?.(request, machine?.store ?? null) ?? null;
    if (slot === null) return handler(request, call, bytes);
    return call.memory.runInsideGate(slot, (hasWaited) =>
      (hasWaited ? afterWait : handler)(request, call, bytes),
    );
  };
  const authorized = withRightsCheck(sizeSlot === null ? handler : gated);
  return (call, bytes) => {
    if (leader !== null) checkHasLeaderIfRequired(leader, call);
    return authorized(decode(call, bytes), call, bytes);
  };
}

function createResponseSender(rpc: MethodDeclaration): (call: ServerCall, response: object) => void {
  const [{ encode }, schema] = [rpc.format, nativeMethodCodec(rpc)];
  if (encode !== undefined) return (call, response) => sendBytes(call, encode(response));
  if (schema === undefined) return sendBytes as (call: ServerCall, response: object) => void;
  if (isUrgentPeerMethod(rpc)) return (call, response) => call.reply(schema.responseSerialize(response));
  return (call, response) =>
    response instanceof Buffer ? sendBytes(call, response) : sendReply(call, response, schema.frameResponse);
}

/** Returns the gRPC error for a failed call. An error other than GrpcError or RaftKvError is a bug, and ends the process. */
function toGrpcError(rpc: MethodDeclaration, error: unknown): GrpcError {
  if (error instanceof GrpcError) {
    const hidesStatus = (rpc.service === "Lock" || rpc.service === "Election") && rpc.stream === undefined;
    return hidesStatus && STATUSES_REPORTED_AS_UNKNOWN.has(error.status)
      ? new GrpcError(STATUS.unknown, error.message)
      : error;
  }
  if (!(error instanceof RaftKvError)) {
    setImmediate(() => {
      throw error;
    });
    return new GrpcError(STATUS.internal, describeError(error));
  }
  const readsStore = rpc.check !== "atStart" && !reportsErrorsInReply(rpc);
  return (
    (readsStore ? toGrpcErrorOrNull(error) : null) ??
    new GrpcError(STATUS[ERROR_WIRE_MAPPINGS[error.code].status], describeError(error))
  );
}
