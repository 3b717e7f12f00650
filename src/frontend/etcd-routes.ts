/**
 * Routes etcd clients' calls to the leader, and hides a leader failure from them:
 *
 *   a read or a write   is retried. A write keeps its retry ids, so it takes effect only once (router.ts).
 *   a blocking call     such as Lock is repeated at the next leader (waiting-calls.ts).
 *   a stream            resumes at the next leader where it left off (stream-relay.ts).
 */
import { requireDefined } from "../base/assert.ts";
import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { RANGE_REQUEST_FIELDS, TXN_REQUEST_FIELDS } from "../engine/kv/txn/etcd-fields.ts";
import { REQUEST_OP_FIELDS } from "../engine/kv/txn/transaction-codec.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import type { GrpcError } from "../net/grpc/status.ts";
import { createStreamingMethod, type ServerStream } from "../net/grpc/server/streaming-method.ts";
import type { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../net/grpc/server/unary-method.ts";
import { METHODS, RPC } from "../net/methods.ts";
import { fieldDecoder } from "../net/wire/etcd-codec.ts";
import { RETRY_IDS_HEADER } from "../net/wire/client-call.ts";
import { ANSWER_LOST_ERROR, etcdError, NOT_PROPOSED_ERROR } from "../net/wire/etcd-errors.ts";
import { isServingAndHasLeader } from "../api/http/probes.ts";
import { createHealthWatchMethod } from "../api/etcd/cluster/health-service.ts";
import type { CurrentCluster } from "../leader-proxy/current-cluster.ts";
import type { ReplyFromFrontend } from "../leader-proxy/frontend-reply.ts";
import {
  rangeRequestAtRevision,
  txnRequestAtRevision,
  type ReadRevisionRewriter,
} from "../api/etcd/kv/repeated-read.ts";
import { relayAnswer, type RelayedCall } from "./answer-relay.ts";
import { ignoreGrpcError, LeaderStreamRelay, type RelayFunction } from "./leader-streams.ts";
import { pagedRangeMethod } from "./paged-range.ts";
import { RelayedLeaseKeepAlives } from "./relayed-renewals.ts";
import { RelayedWatches } from "./relayed-watches.ts";
import { isWrite, BUFFER_WHOLE_RESPONSE, type ForwardedCallKind, type Router } from "./router.ts";
import { relayStream } from "./stream-relay.ts";
import { relayLockOrCampaign, relayBlockingCall } from "./waiting-calls.ts";
import { CALL_OVERHEAD_BYTES } from "../net/grpc/server/call-memory.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import type { ServedMethod } from "../api/calls/pipeline.ts";
import { responseSizeEstimator } from "../api/etcd/kv/answer-size.ts";
import { decodeWithinLimits } from "../net/requests/request-cursor.ts";

/** Returns whether a valid TxnRequest is read-only, including its nested transactions. */
function isReadOnlyTxn(request: MessageCursor): boolean {
  for (let tag = request.nextTag(); tag !== null; tag = request.nextTag()) {
    if (tag !== bytesTag(TXN_REQUEST_FIELDS.success) && tag !== bytesTag(TXN_REQUEST_FIELDS.failure)) {
      request.skip(tag & 7);
      continue;
    }
    const operation = request.readMessage();
    for (let kind = operation.nextTag(); kind !== null; kind = operation.nextTag()) {
      if (kind === bytesTag(REQUEST_OP_FIELDS.range)) operation.skip(kind & 7);
      else if (kind !== bytesTag(REQUEST_OP_FIELDS.transaction) || !isReadOnlyTxn(operation.readMessage()))
        return false;
    }
  }
  return true;
}

/** Returns the field `serializable` of a RangeRequest. */
const isSerializable = (request: MessageCursor): boolean =>
  request.seekToTag(integerTag(RANGE_REQUEST_FIELDS.serializable)) && request.readInteger() !== 0;

type RequestClassifier = (request: MessageCursor) => ForwardedCallKind;

const classifyRange: RequestClassifier = (request) => (isSerializable(request) ? "localRead" : "read");

const isMemberListLinearizable = fieldDecoder("MemberListRequest", "linearizable");
const decodeAlarmAction = fieldDecoder("AlarmRequest", "action");

/** Classifies requests to the methods declared "byRequest", whose routing depends on the request's fields. */
const REQUEST_CLASSIFIERS: Readonly<Record<string, RequestClassifier>> = {
  [RPC.KV.Range.path]: classifyRange,
  [RPC.Cluster.MemberList.path]: (request) => (isMemberListLinearizable(request) ? "read" : "localRead"),
  // Action 0 is GET, which only lists the alarms.
  [RPC.Maintenance.Alarm.path]: (request) => (decodeAlarmAction(request) === 0 ? "read" : "writeWithoutIds"),
};

const REVISION_REWRITERS_BY_RPC_PATH: ReadonlyMap<string, ReadRevisionRewriter> = new Map([
  [RPC.KV.Range.path, rangeRequestAtRevision],
  [RPC.KV.Txn.path, txnRequestAtRevision],
]);

export function etcdRoutes(
  router: Router,
  current: CurrentCluster,
  queue: FairScheduler,
): readonly ServedMethod[] {
  const leaders = new LeaderStreamRelay(current);
  const pass = async (
    path: string,
    request: Buffer,
    call: ServerCall,
    kind: ForwardedCallKind,
  ): Promise<Buffer> => {
    const reply = await router.forward(path, request, call, kind, BUFFER_WHOLE_RESPONSE);
    if (reply.value !== undefined) return reply.value;
    throw reply.status ?? unservedCallError(reply, kind, call);
  };
  const route = (path: string, kindOf: (request: Buffer) => ForwardedCallKind): ServedMethod => {
    // This estimate is used to reserve memory for the response before the call is forwarded. The member will send its
    // response whether or not the client can receive it.
    const answerSize = responseSizeEstimator(requireDefined(METHODS.get(path), path));
    const serve = (request: Buffer, call: ServerCall): void => {
      const kind = kindOf(request);
      if (path === RPC.Auth.Authenticate.path && request.length < CALL_OVERHEAD_BYTES)
        call.memory.releaseHandlerMemory();
      const ask: RelayedCall["sendUpstream"] = async (asked, buffering) => {
        const reply = await router.forward(path, asked, call, kind, buffering);
        const answer = reply.value ?? reply.arriving;
        if (answer !== undefined) return answer;
        throw reply.status ?? unservedCallError(reply, kind, call);
      };
      const isRead = (): boolean =>
        !isWrite(kind) || (path === RPC.KV.Txn.path && isReadOnlyTxn(new MessageCursor(request)));
      void relayAnswer({
        call,
        request,
        sendUpstream: ask,
        isReadOnly: isRead,
        rewriteRequestToResume: REVISION_REWRITERS_BY_RPC_PATH.get(path) ?? null,
      });
    };
    return [path, createUnaryMethod(serve, queue, answerSize)];
  };
  const routed = ([path, { frontend }]: readonly [string, MethodDeclaration]): readonly ServedMethod[] => {
    if (frontend === undefined || frontend === "own") return [];
    if (frontend === "queued") {
      return [
        [
          path,
          relayLockOrCampaign(leaders, path, (request, call) =>
            pass(RPC.Lease.LeaseGrant.path, request, call, "write"),
          ),
        ],
      ];
    }
    if (frontend !== "byRequest") return [route(path, () => frontend)];
    const kindOf = requireDefined(
      REQUEST_CLASSIFIERS[path],
      `nothing tells the kind of a request to ${path}`,
    );
    return [route(path, (request) => decodeWithinLimits(request, kindOf))];
  };
  return [
    ...[...METHODS].flatMap(routed),
    [
      RPC.KV.RangeStream.path,
      pagedRangeMethod((request, call) =>
        pass(RPC.KV.Range.path, request, call, decodeWithinLimits(request, classifyRange)),
      ),
    ],
    createHealthWatchMethod(() => isServingAndHasLeader(current), queue),
    [RPC.Election.Observe.path, relayBlockingCall(leaders, RPC.Election.Observe.path)],
    [RPC.Maintenance.Snapshot.path, createStreamingMethod((stream) => relaySnapshot(leaders, stream))],
    [
      RPC.Lease.LeaseKeepAlive.path,
      relayStream(leaders, RPC.Lease.LeaseKeepAlive.path, () => new RelayedLeaseKeepAlives()),
    ],
    [RPC.Watch.Watch.path, relayStream(leaders, RPC.Watch.Watch.path, () => new RelayedWatches())],
  ];
}

/**
 * Relays a snapshot from any member, or fails with the last member's error. Never retries once a chunk has been sent,
 * because a second snapshot would have different bytes.
 */
async function relaySnapshot(leaders: LeaderStreamRelay, stream: ServerStream): Promise<void> {
  let relayed = Promise.resolve();
  let hasBegun = false;
  const relay: RelayFunction = async (upstream) => {
    upstream.call.send(frameMessage(Buffer.alloc(0)), true);
    for await (const response of upstream) {
      hasBegun = true;
      await stream.send(frameMessage(response));
    }
  };
  try {
    await leaders.relayToAnyMember(stream, RPC.Maintenance.Snapshot.path, (upstream) => {
      relayed = relay(upstream);
      return relayed.catch((error: unknown) => (hasBegun ? ignoreGrpcError(error) : Promise.reject(error)));
    });
  } finally {
    await relayed;
  }
}

/** Returns what etcd would answer to a call that no leader has served. */
function unservedCallError(
  { code }: ReplyFromFrontend,
  kind: ForwardedCallKind,
  call: ServerCall,
): GrpcError {
  if (code === "NO_CLUSTER") return etcdError("no leader");
  if (code === "OVERLOADED") return etcdError("too many requests");
  if (!isWrite(kind)) return etcdError("request timed out");
  if (code !== "UNKNOWN_OUTCOME") return NOT_PROPOSED_ERROR;
  // The write's outcome is unknown. A plain timeout invites a retry, which is safe only if the client sent retry ids.
  return call.header(RETRY_IDS_HEADER) === null ? ANSWER_LOST_ERROR : etcdError("request timed out");
}
