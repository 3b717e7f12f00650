/**
 * Routes etcd clients' calls to the leader, and hides a leader failure from them:
 *
 *   a read or a write   is retried. A write keeps its retry ids, so it takes effect only once (router.ts).
 *   a blocking call     such as Lock is repeated at the next leader (waiting-calls.ts).
 *   a stream            resumes at the next leader where it left off (stream-relay.ts, repeated-stream.ts).
 */
import {
  certificateDigestOf,
  CLIENT_CERTIFICATE_HEADER,
  formatCertificateDigest,
} from "../auth/revocation-index.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import { requireDefined } from "../base/assert.ts";
import { integerTag, type MessageCursor } from "../base/protobuf/message-cursor.ts";
import { RANGE_REQUEST_FIELDS } from "../engine/kv/txn/etcd-fields.ts";
import type { GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import type { GrpcError } from "../net/grpc/status.ts";
import type { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../net/grpc/server/unary-method.ts";
import { METHODS, RPC } from "../net/methods.ts";
import { fieldDecoder } from "../net/wire/etcd-codec.ts";
import { RETRY_IDS_HEADER } from "../net/wire/client-call.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import { ANSWER_LOST_ERROR, NO_CLUSTER_ERROR, NOT_PROPOSED_ERROR } from "../net/wire/write-errors.ts";
import { isServingAndHasLeader } from "../api/http/probes.ts";
import { FENCE_HEADER } from "../api/etcd/cluster/alarm-service.ts";
import { createHealthWatchMethod } from "../api/etcd/cluster/health-service.ts";
import { describeFrontendToMember, type FrontendPort } from "../api/etcd/cluster/reachable-urls.ts";
import { requiresLeader } from "../api/etcd/leader-requirement.ts";
import { forwardedCallOutcome } from "../routing/calls/attempt-outcome.ts";
import type { LeaderCallKind } from "../routing/calls/leader-call.ts";
import { relayAnswer } from "./answer-relay.ts";
import { LeaderStreamRelay } from "./leader-streams.ts";
import { RelayedLeaseKeepAlives } from "./relayed-renewals.ts";
import { RelayedWatches } from "./relayed-watches.ts";
import { relayRepeatedStream } from "./repeated-stream.ts";
import type { ForwardedCallReply, RoutedCall, Router, UnaryRoute } from "./router.ts";
import { relayStream } from "./stream-relay.ts";
import { relayLockOrCampaign, relayBlockingCall, type LeaseGrantSender } from "./waiting-calls.ts";
import { CALL_OVERHEAD_BYTES } from "../net/grpc/server/call-memory.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import type { ServedMethod } from "../api/calls/pipeline.ts";
import { responseSizeEstimator } from "../api/etcd/kv/answer-size.ts";
import { decodeWithinLimits } from "../net/requests/request-cursor.ts";

/** The timeout of a login that has no deadline. It is long because a login may queue behind hundreds of password checks. */
const LOGIN_TIMEOUT_MS = 60_000;

/** Returns the field `serializable` of a RangeRequest. */
const isSerializable = (request: MessageCursor): boolean =>
  request.seekToTag(integerTag(RANGE_REQUEST_FIELDS.serializable)) && request.readInteger() !== 0;

const isMemberListLinearizable = fieldDecoder("MemberListRequest", "linearizable");
const decodeAlarmAction = fieldDecoder("AlarmRequest", "action");

/** Classifies requests to the methods declared "byRequest", whose routing depends on the request's fields. */
const REQUEST_CLASSIFIERS: Readonly<Record<string, (request: MessageCursor) => LeaderCallKind>> = {
  [RPC.KV.Range.path]: (request) => (isSerializable(request) ? "localRead" : "read"),
  [RPC.Cluster.MemberList.path]: (request) => (isMemberListLinearizable(request) ? "read" : "localRead"),
  // Action 0 is GET, which only lists the alarms.
  [RPC.Maintenance.Alarm.path]: (request) => (decodeAlarmAction(request) === 0 ? "read" : "write"),
};

export function etcdRoutes(
  router: Router,
  queue: FairScheduler,
  port: FrontendPort,
): readonly ServedMethod[] {
  const { currentCluster } = router.options;
  const leaders = new LeaderStreamRelay(currentCluster);
  const classifyAndForgetLeader: UnaryRoute["classify"] = (answer, end) => {
    const { connection } = currentCluster;
    if (connection?.leader) connection.forgetLeader(connection.leader);
    return forwardedCallOutcome(answer, end);
  };
  const extraMetadataByPath = new Map<string, UnaryRoute["metadataFor"]>([
    [RPC.Cluster.MemberList.path, (call) => describeFrontendToMember(call, port)],
    [RPC.Certificates.RevokeCertificate.path, describeClientCertificate],
    [RPC.Maintenance.Alarm.path, (call) => (call.header(FENCE_HEADER) === null ? [] : [[FENCE_HEADER, "1"]])],
  ]);
  const routeOf = ({ path }: MethodDeclaration): UnaryRoute => ({
    path,
    reportsErrorsInReply: false,
    classify: path === RPC.Maintenance.MoveLeader.path ? classifyAndForgetLeader : forwardedCallOutcome,
    defaultTimeoutMs: path === RPC.Auth.Authenticate.path ? LOGIN_TIMEOUT_MS : undefined,
    metadataFor: extraMetadataByPath.get(path),
  });
  const grantLease: LeaseGrantSender = async (request, call) => {
    const routed = { route: routeOf(RPC.Lease.LeaseGrant), kind: "write", call, request } as const;
    const reply = await router.forward(routed, { shouldBuffer: () => true, connection: "shared" });
    return reply.value ?? Promise.reject(errorOfFailedCall(reply, routed));
  };
  const relayUnary = (
    rpc: MethodDeclaration,
    kindOf: (request: Buffer) => LeaderCallKind,
  ): GrpcMethodImplementation => {
    const route = { ...routeOf(rpc), estimateResponseBytes: responseSizeEstimator(rpc) };
    const serve = (request: Buffer, call: ServerCall): void => {
      const routed = { route, kind: kindOf(request), call, request };
      if (rpc === RPC.Auth.Authenticate && request.length < CALL_OVERHEAD_BYTES)
        call.memory.releaseHandlerMemory();
      void relayAnswer(router, routed, (reply) => call.fail(errorOfFailedCall(reply, routed)));
    };
    // The estimate reserves memory for the beginning of the response, which the member sends unasked.
    return createUnaryMethod(serve, queue, route.estimateResponseBytes);
  };
  const routed = (rpc: MethodDeclaration): readonly ServedMethod[] => {
    const { path, frontend } = rpc;
    if (frontend === undefined || frontend === "own") return [];
    if (frontend === "queued") return [[path, relayLockOrCampaign(leaders, path, grantLease)]];
    if (frontend === "stream") return [[path, relayRepeatedStream(leaders, path)]];
    if (frontend !== "byRequest") return [[path, relayUnary(rpc, () => frontend)]];
    const kindOf = requireDefined(
      REQUEST_CLASSIFIERS[path],
      `nothing tells the kind of a request to ${path}`,
    );
    return [[path, relayUnary(rpc, (request) => decodeWithinLimits(request, kindOf))]];
  };
  return [
    ...[...METHODS.values()].flatMap(routed),
    createHealthWatchMethod(() => isServingAndHasLeader(currentCluster), queue),
    [RPC.Election.Observe.path, relayBlockingCall(leaders, RPC.Election.Observe.path)],
    [
      RPC.Lease.LeaseKeepAlive.path,
      relayStream(leaders, RPC.Lease.LeaseKeepAlive.path, () => new RelayedLeaseKeepAlives()),
    ],
    [RPC.Watch.Watch.path, relayStream(leaders, RPC.Watch.Watch.path, () => new RelayedWatches())],
  ];
}

/** Lets the member refuse to revoke the certificate of the caller, which only the frontend sees. */
function describeClientCertificate({ connection: { certificate } }: ServerCall): Metadata {
  return [
    [
      CLIENT_CERTIFICATE_HEADER,
      certificate ? formatCertificateDigest(certificateDigestOf(certificate)) : "none",
    ],
  ];
}

/** Returns the member's error, or what etcd would answer to a call that no leader has served. */
function errorOfFailedCall(
  { status, code, lacksLeader }: ForwardedCallReply,
  { kind, call }: RoutedCall,
): GrpcError {
  if (status !== undefined) return status;
  if (code === "OVERLOADED") return etcdError("too many requests");
  // A plain timeout invites a retry, which is safe only if the client sent retry ids.
  if (code === "UNKNOWN_OUTCOME")
    return call.header(RETRY_IDS_HEADER) === null ? ANSWER_LOST_ERROR : etcdError("request timed out");
  if (code === "NO_CLUSTER") return NO_CLUSTER_ERROR;
  if (lacksLeader && requiresLeader(call)) return etcdError("no leader");
  return kind === "write" ? NOT_PROPOSED_ERROR : etcdError("request timed out");
}
