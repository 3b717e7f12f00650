/**
 * Implements the methods of the KeyValueStore service that clients and frontends call. The methods that peers call are
 * in ../peer/.
 */
import { isUtf8ByteString, type ByteString } from "../../base/byte-string.ts";
import type { WriteLimits } from "../../base/config/config.ts";
import { ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { Clock } from "../../base/clock.ts";
import { READ_APPLY_TIMEOUT_MS, type ReadReadiness } from "../../engine/node/linearizable-reads.ts";
import { parseKey, parsePut, parsePutMany } from "../../net/wire/arguments.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import type {
  CallerRights,
  KeyValue,
  MessageToSend,
  ServerStatus,
  StringArg,
  Usage,
  Vitals,
} from "../../net/wire/wire.ts";
import { clusterWideIdentityFields } from "../../engine/storage/storage.ts";
import { probeMember } from "../../net/probe.ts";
import type { ServerHealth } from "../../health/problems.ts";
import { permissionsNeededToRead, type Authorizer } from "../../auth/rights.ts";
import { DamagedValueError } from "../../engine/kv/damaged-values.ts";
import { waitForValueRepair } from "../etcd/damaged-value.ts";
import { SMALL_RESPONSE_BYTES } from "../etcd/kv/answer-size.ts";
import { peerHandlers, type PeerContext } from "../peer/peer-service.ts";
import { membershipHandlers } from "./membership-service.ts";
import { writeAsLeader, type WriteContext } from "./native-write.ts";
import type { OpenSnapshotCache } from "./open-snapshots.ts";
import { FAR_BEHIND_REFUSAL, refusalForRead, type Refusal, STANDBY_REFUSAL } from "./refusal.ts";
import { snapshotHandlers } from "./snapshot-service.ts";
import { incarnationField } from "../../engine/raft/configuration.ts";
import type { ClientActionAuditor } from "../journal/audit.ts";
import type { Journal } from "../journal/journal.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { CallMetrics } from "../metrics/call-metrics.ts";
import { TOKEN_RENEWAL_HEADER } from "../../auth/identity.ts";

export interface NativeKeyValueServiceContext extends WriteContext, PeerContext {
  readonly authorizer: Authorizer;
  readonly journal: Journal;
  readonly audit: ClientActionAuditor;
  readonly callMetrics: Pick<CallMetrics, "failuresReportedByFrontends">;
  readonly snapshots: OpenSnapshotCache;
  /** Whether the peer port accepts only TLS connections. */
  readonly peerPortRequiresTls: boolean;
  readonly limits: WriteLimits;
  readonly clock: Clock;
  readonly version: string;
  readonly processId: string;
  readonly health: () => ServerHealth;
  readonly usage: () => Usage | null;
  readonly vitals: () => Vitals | null;
  readonly uptimeAndPeerStats: () => Pick<ServerStatus, "uptimeMs" | "roundTrips" | "peerFailures">;
  /** Returns the length of a key's value, or 0 if the key is missing, without reading the disk. */
  readonly getValueLength: (key: ByteString) => number;
  readonly rightsOf: (call: CallContext) => CallerRights;
}

export function keyValueService(context: NativeKeyValueServiceContext): Handlers<"KeyValueStore"> {
  const { node, limits } = context;
  return {
    ping: async () => ({ success: true }),

    GetState: async () => {
      const { currentTerm, role, commitIndex } = node.status();
      return {
        term: currentTerm,
        isLeader: role === "leader",
        commitIndex,
        lastApplied: node.appliedIndex,
      };
    },

    Get: (request, call) => getValue(context, request, call),

    Put: (request, call) => writeAsLeader(context, call, () => parsePut(request, limits)),

    PutMany: (request, call) => writeAsLeader(context, call, () => parsePutMany(request, limits)),

    Status: async () => serverStatus(context),

    WhoAmI: async (_, call) => {
      const rights = context.rightsOf(call);
      const isAsked = call.header(TOKEN_RENEWAL_HEADER) !== null && rights.user !== "";
      const proof = isAsked ? context.authenticator.recordTokenUse(call) : null;
      if (proof !== null && call instanceof ServerCall) call.sendHeaders([[TOKEN_RENEWAL_HEADER, proof]]);
      return rights;
    },

    ...membershipHandlers({
      ...context,
      probe: (...args) => probeMember(context.authenticator.dialer, ...args),
    }),

    ...snapshotHandlers(context),

    ...peerHandlers(context),

    CountErrors: async ({ arg }) => {
      context.callMetrics.failuresReportedByFrontends += Math.max(0, arg);
      return {};
    },

    ShareEvents: async ({ clusterId, events }) => {
      if (clusterId !== context.identity.clusterId)
        throw new RaftKvError("failedPrecondition", "this server belongs to another cluster");
      for (const event of events) context.journal.storeIfNewOrMoreComplete(event);
      return {};
    },
  };
}

export function serverStatus({
  node,
  identity,
  addresses,
  members,
  version,
  processId,
  health,
  usage,
  vitals,
  uptimeAndPeerStats,
}: NativeKeyValueServiceContext): Partial<ServerStatus> {
  const { role, currentTerm, commitIndex, lastLogIndex, ...more } = node.status();
  const timeOfDayMs = node.wallClock.localWallClockMs;
  const upgradeWaitEndsAtMs = node.versions.upgradeWaitEndsAtMs();
  const { lagMs: backupLagMs } = node.logFeed.archiveProgress;
  return {
    ...health(),
    clusterId: identity.clusterId,
    role,
    term: currentTerm,
    commitIndex,
    lastApplied: node.appliedIndex,
    lastLogIndex,
    lastLogTerm: node.termAt(lastLogIndex) ?? 0,
    keys: node.health.keyCount,
    pid: process.pid,
    processId,
    ...incarnationField(identity.incarnation),
    version,
    clusterVersion: node.clusterVersion,
    supportedVersion: node.versions.maxSupportedClusterVersion,
    ...(upgradeWaitEndsAtMs === null ? {} : { upgradeWaitEndsAtMs }),
    snapshotIndex: more.snapshotIndex,
    snapshotBytes: node.health.snapshotBytes,
    firstLogIndex: more.firstLogIndex,
    members: more.configuration.map((member) => ({
      ...member,
      address: addresses.advertisedAddress(member),
    })),
    configurationIndex: more.configurationIndex,
    ...(timeOfDayMs === undefined ? {} : { timeOfDayMs }),
    usage: usage(),
    vitals: vitals(),
    ...uptimeAndPeerStats(),
    ...(backupLagMs === null ? {} : { backupLagMs, archives: node.logFeed.archiveProgress.statuses() }),
    unstarted: members.listUnstarted(),
    ...clusterWideIdentityFields(identity),
    names: members.list().map(({ id, name, clientUrls }) => ({
      id,
      name: Buffer.from(name, "latin1").toString(),
      hasClientUrls: clientUrls.length > 0,
    })),
  };
}

export async function getValue(
  context: Pick<
    NativeKeyValueServiceContext,
    "node" | "authorizer" | "limits" | "getValueLength" | "peerPortRequiresTls" | "clock"
  >,
  request: StringArg,
  call: CallContext,
  /** Called right after the value was read, before any further write is applied. */
  onRead?: () => void,
): Promise<MessageToSend<KeyValue>> {
  const { node, authorizer, limits, getValueLength, peerPortRequiresTls } = context;
  // `parseKey` returns a copy of the key. The response must use `key`, because `request.arg` points into the request's
  // buffer, and would keep that buffer in memory until the client has read the response.
  const key = parseKey(request.arg, limits);
  // A member that is catching up may have stale permissions, so even a LOCAL read waits for a read index.
  //
  // Plaintext ports are exempt, for compatibility: a read index needs a leader, and their raft.proto clients expect
  // LOCAL reads to work without one.
  if (request.consistency === "LINEARIZABLE" || (authorizer.isMemberCatchingUp && peerPortRequiresTls)) {
    call.record.raftWaitBeganAtMs = context.clock.nowMs();
    const readiness = await awaitReadUnlessFarBehind(node, call);
    call.record.raftWaitEndedAtMs = context.clock.nowMs();
    const refusal = readiness === null ? FAR_BEHIND_REFUSAL : refusalForRead(readiness);
    if (refusal !== null) return { key, ...refusal };
    if (node.isStandby && request.consistency === "LINEARIZABLE") return { key, ...STANDBY_REFUSAL };
  }
  const bytes = getValueLength(key);
  if (
    bytes > SMALL_RESPONSE_BYTES &&
    call instanceof ServerCall &&
    !call.memory.reserveForProxiedResponse(bytes, request.arg.length)
  ) {
    await call.memory.whenInsideGate();
    if (call.isOver) return { key, error: "the call was cancelled", code: "UNAVAILABLE" };
  }
  const denial = catchPermissionDenial(() => authorizer.check(call, () => permissionsNeededToRead([key])));
  if (denial !== null) return { key, ...denial };
  let value: string | undefined;
  try {
    value = node.get(key);
    onRead?.();
  } catch (error) {
    if (!(error instanceof DamagedValueError)) throw error;
    const deadline = call instanceof ServerCall ? call : null;
    if (error.isRepairStillPossible && (await waitForValueRepair(context.clock, deadline, error)))
      return getValue(context, request, call, onRead);
    return {
      key,
      error: error.clientMessage,
      code: error.intactCopySearchState === "lost" ? "FAILED_PRECONDITION" : "UNAVAILABLE",
    };
  }
  // Reserve memory again if the value has grown while the call waited.
  if (call instanceof ServerCall && (value?.length ?? 0) > Math.max(bytes, SMALL_RESPONSE_BYTES))
    call.memory.reserveForProxiedResponse(value?.length ?? 0, request.arg.length);
  if (value !== undefined && !isUtf8ByteString(value)) {
    const error = "the value is not UTF-8 text; clients of etcd can read it";
    return { key, error, code: "FAILED_PRECONDITION" };
  }
  return { key, value: value ?? "", found: value !== undefined };
}

/** Resolves to null if the client should use another member (rule L8). */
async function awaitReadUnlessFarBehind(
  node: NativeKeyValueServiceContext["node"],
  call: CallContext,
): Promise<ReadReadiness | null> {
  let wait = (): Promise<ReadReadiness> => node.awaitLinearizableRead();
  while (!node.followerLag.isFarBehind()) {
    const readiness = await wait();
    if (readiness.kind !== "unavailable" || readiness.resume === undefined || !hasTimeToRetryRead(call))
      return readiness;
    wait = readiness.resume;
  }
  return null;
}

/** Runs a permission check. Returns a PERMISSION_DENIED refusal if it throws a GrpcError, or null if it passes. */
function catchPermissionDenial(check: () => void): Refusal | null {
  try {
    check();
    return null;
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
    return {
      error: error.message,
      code: error.status === STATUS.unavailable ? "UNAVAILABLE" : "PERMISSION_DENIED",
    };
  }
}

/**
 * Returns whether the call's deadline leaves time to retry a linearizable read. Returns false without a deadline: the
 * retries could go on forever, while an error lets the client try another member.
 */
function hasTimeToRetryRead(call: CallContext): boolean {
  return (call.remainingMs ?? 0) > READ_APPLY_TIMEOUT_MS && !(call instanceof ServerCall && call.isOver);
}
