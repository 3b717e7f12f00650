/**
 * Serves a JSON Put or Delete that has a TTL or a condition. It becomes a transaction of etcd's API, which members of every
 * release apply alike. The reply has the form of a Reply of raft.proto.
 */
import type protobuf from "protobufjs";
import { requireDefined } from "../../base/assert.ts";
import { deadlineIn, remainingMs } from "../../base/deadline.ts";
import { classifyErrorStatus, errorStatusOf } from "../../client/core/classify.ts";
import type { KvErrorCode } from "../../client/core/errors.ts";
import { responseRevision, RPCS } from "../../client/core/rpcs.ts";
import { describeRevisionMismatch, txnIfRevision } from "../../client/core/if-revision.ts";
import type { ResponseHandler } from "../../net/grpc/client/client-call.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { sendUnaryRequest } from "../../net/grpc/client/unary-call.ts";
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RETRY_IDS_HEADER } from "../../net/wire/client-call.ts";
import { userFacingErrorText } from "../../net/wire/etcd-errors.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import type { WireCode } from "../../net/wire/wire.ts";
import { failedReply } from "../../routing/calls/frontend-reply.ts";
import { FORWARDED_RETRY_IDS_HEADER } from "../../routing/writes/call-ids.ts";
import { hasDelayedByRateLimitHeader } from "../limits/delay-notice.ts";
import { CLIENT_GONE_ERROR } from "./gateway-slots.ts";
import { httpStatusOfReplyCode } from "./json-errors.ts";

const HTTP_CONFLICT = 409;

/** How long the revocation of an unused lease may delay the reply. */
const REVOKE_TIMEOUT_MS = 1000;

const SUCCESS_REPLY = { wrongLeader: false, error: "", value: "", code: "OK", found: false } as const;

const REPLY_CODE_BY_REFUSAL: Partial<Record<KvErrorCode, WireCode>> = {
  unavailable: "UNAVAILABLE",
  overloaded: "OVERLOADED",
  invalidArgument: "INVALID_ARGUMENT",
  unauthenticated: "PERMISSION_DENIED",
  permissionDenied: "PERMISSION_DENIED",
};

/** A JsonPut or a JsonDelete of key-calls.ts. */
export interface ConditionalWrite {
  readonly key?: string;
  /** Absent for a deletion. */
  readonly value?: string;
  readonly ttl?: number;
  readonly ifRevision?: number;
}

export interface WriteChannel {
  readonly client: GrpcClient;
  /** The time for the lease and the transaction together. */
  readonly timeoutMs: number;
  readonly metadata: Metadata;
  readonly request: Pick<HttpRequest, "responseEvents">;
  readonly onDelayedByRateLimit: () => void;
}

/** Returns null if the request has neither a TTL nor a condition. Throws GrpcError if it is invalid. */
export function parseConditionalWrite(method: protobuf.Method, message: Buffer): ConditionalWrite | null {
  const type = requireDefined(method.resolvedRequestType, "the method has a request");
  if (type.fields["ifRevision"] === undefined) return null;
  const write = type.toObject(type.decode(message), { longs: Number, defaults: true });
  const { key, ttl, ifRevision, clientId, requestId } = write;
  if (ttl === undefined && ifRevision === undefined) return null;
  if (key === "") throw new GrpcError(STATUS.invalidArgument, "the key is empty");
  if (ttl < 1) throw new GrpcError(STATUS.invalidArgument, "ttl must be at least 1 second");
  if (ifRevision < 0 || ifRevision > Number.MAX_SAFE_INTEGER)
    throw new GrpcError(STATUS.invalidArgument, "ifRevision must be from 0 to 2^53 - 1");
  if (clientId !== 0 || requestId !== 0)
    throw new GrpcError(
      STATUS.invalidArgument,
      "clientId and requestId do not work with ttl or ifRevision. A write with ifRevision is safe to retry without them",
    );
  return write;
}

export async function serveConditionalWrite(
  { key = "", value, ttl, ifRevision }: ConditionalWrite,
  channel: WriteChannel,
): Promise<Response> {
  const deadline = deadlineIn(channel.timeoutMs);
  // With the retry ids of the transaction, the grant of its lease would make it look like a duplicate.
  const metadata = channel.metadata.filter(
    ([name]) => name !== RETRY_IDS_HEADER && name !== FORWARDED_RETRY_IDS_HEADER,
  );
  const lease = ttl === undefined ? null : await call(RPCS.grant, { TTL: ttl }, { ...channel, metadata });
  if (lease instanceof GrpcError) return failureResponse(lease, false);
  // A script that polls for a key would otherwise leave one lease behind for each attempt.
  const revokeLease = async (): Promise<unknown> =>
    lease && call(RPCS.revoke, { ID: lease.ID }, { ...channel, metadata, timeoutMs: REVOKE_TIMEOUT_MS });

  const keyBytes = Buffer.from(key);
  const operation =
    value === undefined
      ? { request_delete_range: { key: keyBytes } }
      : { request_put: { key: keyBytes, value: Buffer.from(value), lease: lease?.ID } };
  const transaction =
    ifRevision === undefined ? { success: [operation] } : txnIfRevision(keyBytes, ifRevision, operation);
  const timeoutMs = Math.max(1, remainingMs(deadline));
  const answer = await call(RPCS.txn, transaction, { ...channel, timeoutMs });
  if (answer instanceof GrpcError) {
    const mayHaveApplied = leavesOutcomeUnknown(answer);
    if (!mayHaveApplied) await revokeLease();
    return failureResponse(answer, mayHaveApplied);
  }
  if (answer.succeeded)
    return Response.json({ ...SUCCESS_REPLY, revision: value === undefined ? 0 : responseRevision(answer) });

  await revokeLease();
  const revision = Number(answer.responses[0]?.response_range?.kvs[0]?.mod_revision ?? 0);
  const error = `nothing was written: the key ${describeRevisionMismatch(revision, ifRevision ?? 0)}`;
  return Response.json(
    { ...SUCCESS_REPLY, ...failedReply("FAILED_PRECONDITION", error), found: revision > 0, revision },
    { status: HTTP_CONFLICT },
  );
}

/** Resolves to the response or the error of a call. The call is cancelled if the HTTP client disconnects. */
function call<Request extends object, Answer extends object>(
  rpc: Rpc<Request, Answer>,
  message: NoInfer<Request>,
  { client, timeoutMs, metadata, request: { responseEvents }, onDelayedByRateLimit }: WriteChannel,
): Promise<Answer | GrpcError> {
  if (responseEvents.destroyed) return Promise.resolve(CLIENT_GONE_ERROR);
  const { promise, resolve } = Promise.withResolvers<Answer | GrpcError>();
  const onHeaders: ResponseHandler["onResponseHeaders"] = (headers) => {
    if (hasDelayedByRateLimitHeader(headers)) onDelayedByRateLimit();
  };
  const sent = sendUnaryRequest(
    client,
    rpc.path,
    frameMessage(rpc.requestSerialize(message)),
    { timeoutMs, metadata },
    (answer, { error }) =>
      resolve(answer === null ? (error ?? CLIENT_GONE_ERROR) : rpc.responseDeserialize(answer)),
    onHeaders,
  );
  const cancel = (): void => {
    sent.cancel();
    resolve(CLIENT_GONE_ERROR);
  };
  responseEvents.once("close", cancel);
  return promise.finally(() => responseEvents.off("close", cancel));
}

function leavesOutcomeUnknown(error: GrpcError): boolean {
  const status = errorStatusOf(error);
  // The answer of these transactions is small, so only the request can be too large.
  if (status.name === "messageTooLarge") return false;
  const { writeEffect } = classifyErrorStatus(status, true);
  return writeEffect === "unknown" || writeEffect === "unknownEver";
}

function failureResponse(error: GrpcError, mayHaveApplied: boolean): Response {
  const status = errorStatusOf(error);
  const refusal = REPLY_CODE_BY_REFUSAL[classifyErrorStatus(status, true).code] ?? "FAILED_PRECONDITION";
  const code = mayHaveApplied ? "UNKNOWN_OUTCOME" : status.reason === "noCluster" ? "NO_CLUSTER" : refusal;
  const outcome = mayHaveApplied ? "the write may still take effect" : "nothing was written";
  const text = `${userFacingErrorText(error.message, status.reason)}; ${outcome}`;
  return Response.json(
    { ...SUCCESS_REPLY, ...failedReply(code, text) },
    { status: httpStatusOfReplyCode(code) },
  );
}
