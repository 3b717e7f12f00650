/** etcd's Lease service. Only the leader tracks lease expiry, so followers forward renewals and TTL queries to it. */
import type { ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../../base/protobuf/message-writer.ts";
import type { GrpcMethodImplementation, ServerCall } from "../../../net/grpc/server/server-call.ts";
import { streamingMethodAnsweringInOrder } from "../../../net/grpc/server/answering-method.ts";
import { NO_LEASE, type LeaseId } from "../../../engine/kv/key-version.ts";
import { MAX_TTL_SECONDS } from "../../../engine/kv/leases.ts";
import type { Steps } from "../../../engine/kv/steps.ts";
import {
  LEASE_KEEP_ALIVE_REQUEST_FIELDS,
  LEASE_KEEP_ALIVE_RESPONSE_FIELDS,
  LEASE_TIME_TO_LIVE_RESPONSE_FIELDS,
} from "../../../engine/kv/txn/etcd-fields.ts";
import {
  NO_PERMISSIONS_REQUIRED,
  permissionsNeededToRead,
  type GetRequiredPermissions,
} from "../../../auth/rights.ts";
import { encodeFields, fieldDecoder, type EtcdMessages } from "../../../net/wire/etcd-codec.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import type {
  LeaderOnlyRequestHandler,
  HooksToAvoidWaitingForApply,
} from "../../../routing/writes/forward-handler.ts";
import { rejectOnLeaderLoss } from "../leader-requirement.ts";
import { grantLease } from "./lease-grant.ts";
import { RenewalBatcher } from "./renewal-batcher.ts";
import { runStepsOnQueue } from "../long-range.ts";
import { KEYS_PER_CHUNK } from "../long-result.ts";
import { type EtcdContext, requireNotStandby } from "../context.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import {
  type RequiredPermission,
  permissionsNeededForLease,
} from "../../../engine/kv/auth/required-permissions.ts";

/** A shorter TTL is raised to this minimum, so that the lease outlives a leader election. */
const MIN_TTL_SECONDS = 2;

/**
 * The leader sends this reply to have a renewal retried. A lease's remaining TTL may have been saved in the Raft log,
 * like a lease checkpoint in etcd. Renewing that lease must commit an entry that clears the saved TTL. This reply means
 * that the commit failed, usually because the leader has stepped down.
 */
const REPLY_ASKING_TO_RETRY_RENEWAL = Buffer.alloc(0);
const MAX_RENEWAL_ATTEMPTS = 3;

const writer = new MessageWriter();

// A request can contain a field twice. A follower and the leader must use the same value, because the follower checks the
// permissions. These decoders return the first.
const decodeRequestedLeaseId = fieldDecoder("LeaseTimeToLiveRequest", "ID");
const decodeTimeToLiveKeysFlag = fieldDecoder("LeaseTimeToLiveRequest", "keys");

export function leaseService(context: EtcdContext): readonly ServedMethod[] {
  return [
    serveUnary(context, RPC.Lease.LeaseGrant, leaseGrantHandler(context)),
    serveUnary(context, RPC.Lease.LeaseRevoke, leaseRevokeHandler(context)),
    [RPC.Lease.LeaseKeepAlive.path, createKeepAliveMethod(context)],
    serveUnary(context, RPC.Lease.LeaseTimeToLive, timeToLiveHandler(context)),
    serveUnary(context, RPC.Lease.LeaseLeases, listLeasesHandler(context)),
  ];
}

function leaseGrantHandler(context: EtcdContext): Handler<EtcdMessages["LeaseGrantRequest"]> {
  return async ({ TTL: ttl, ID: id }, call) => {
    if (ttl > MAX_TTL_SECONDS) {
      // As in etcd, an invalid token is reported before an invalid TTL.
      await context.access.prepareLinearizableRead(call, NO_PERMISSIONS_REQUIRED);
      throw etcdError("too large lease TTL");
    }
    return grantLease(context, call, Math.max(Number(ttl), MIN_TTL_SECONDS), id);
  };
}

function leaseRevokeHandler({ access }: EtcdContext): Handler<EtcdMessages["LeaseRevokeRequest"]> {
  return ({ ID }, call) => access.write(call, { kind: "revokeLease", lease: ID });
}

function timeToLiveHandler({
  machine,
  headerEncoder,
  access,
  leaseExpiryManager,
  queue,
  clock,
}: EtcdContext): Handler<EtcdMessages["LeaseTimeToLiveRequest"]> {
  const answer: LeaderOnlyRequestHandler = async (request, timeoutMs) => {
    const id = decodeWithinLimits(request, decodeRequestedLeaseId);
    const lease = machine.store.leases.get(id);
    const keys =
      lease !== null && decodeWithinLimits(request, decodeTimeToLiveKeysFlag) ? [...lease.keys] : [];
    const times = encodeFields("LeaseTimeToLiveResponse", {
      ID: id,
      TTL: lease === null ? -1 : leaseExpiryManager.remainingSeconds(id),
      grantedTTL: lease?.ttlSeconds ?? 0,
    });
    if (keys.length === 0) return times;
    const deadlineMs = clock.nowMs() + timeoutMs;
    const steps = encodeItemsInSteps(keys, encodeLeaseKeys);
    // The member that asked gives its slot of the gate to the next call when this one times out.
    function* untilDeadline(): Steps<Buffer[]> {
      for (let step = steps.next(); ; step = steps.next()) {
        if (step.done === true) return step.value;
        if (clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
        yield;
      }
    }
    return Buffer.concat([times, ...(await runStepsOnQueue(queue, null, untilDeadline()))]);
  };
  const ask = access.registerHandlerToRunOnLeader(RPC.Lease.LeaseTimeToLive.path, answer);
  return async (request, call) => {
    const { ID: id, keys: hasKeys } = request;
    const needs = (): Iterable<RequiredPermission> =>
      hasKeys ? permissionsNeededToRead(machine.store.leases.get(id)?.keys ?? []) : [];
    // Encode the request again instead of forwarding the client's bytes, which could contain the lease id field twice.
    // The leader might then answer for a different lease than the one whose permissions this member checks.
    const fields = await ask(call, encodeFields("LeaseTimeToLiveRequest", request), needs);
    return Buffer.concat([headerEncoder.encodeHeaderField(machine.revision), fields]);
  };
}

/** As in etcd, the keys of a lease are listed in no particular order. */
function encodeLeaseKeys(keys: readonly ByteString[]): Buffer {
  writer.clear();
  const tag = bytesTag(LEASE_TIME_TO_LIVE_RESPONSE_FIELDS.keys);
  for (let at = keys.length - 1; at >= 0; at--) {
    const key = keys[at] as ByteString;
    writer.writeByteString(key);
    writer.writeTagAndInteger(tag, key.length);
  }
  return writer.toBuffer(0);
}

/** Returns the LeaseLeases handler. As in etcd, it reads local state and needs no quorum. */
function listLeasesHandler({ machine, headerEncoder, access, queue, authorizer }: EtcdContext): Handler {
  return async (_, call) => {
    function* needs(): Generator<RequiredPermission> {
      for (const { keys } of machine.store.leases.all()) yield* permissionsNeededToRead(keys);
    }
    if (authorizer.isAuthEnabled) await access.waitForRestartCatchUp(call);
    // The caller needs read permission for the keys of all leases. A partly applied log entry may have detached keys
    // from their leases, and the check would miss those keys. A linearizable read waits until the entry is fully
    // applied.
    await (authorizer.isAuthEnabled && machine.isApplying
      ? access.prepareLinearizableRead(call, needs)
      : access.prepareSerializableRead(call, needs));
    const header = headerEncoder.encodeHeaderField(machine.revision);
    const steps = encodeItemsInSteps([...machine.store.leases.all()], (some) =>
      encodeFields("LeaseLeasesResponse", { leases: some.map(({ id }) => ({ ID: id })) }),
    );
    return Buffer.concat([header, ...(await runStepsOnQueue(queue, call, steps))]);
  };
}

function* encodeItemsInSteps<T>(
  items: readonly T[],
  encode: (some: readonly T[]) => Buffer,
): Steps<Buffer[]> {
  const chunks: Buffer[] = [];
  for (let start = 0; start < items.length; start += KEYS_PER_CHUNK) {
    if (start > 0) yield;
    chunks.push(encode(items.slice(start, start + KEYS_PER_CHUNK)));
  }
  return chunks;
}

/**
 * Returns the handler for LeaseKeepAlive streams. Only the leader renews leases, so a member forwards its clients'
 * renewals to the leader in batches. A batch is one protobuf message that repeats the ID field of
 * LeaseKeepAliveRequest. The leader replies with the ID and TTL of each lease, in the same order.
 */
function createKeepAliveMethod(context: EtcdContext): GrpcMethodImplementation {
  const { access, machine, headerEncoder, leaseExpiryManager, authorizer } = context;
  const answer: LeaderOnlyRequestHandler = (leaderRequest) => {
    requireNotStandby(context);
    const ids = decodeWithinLimits(leaderRequest, decodeKeepAliveIds);
    const ttlResets: Promise<boolean>[] = [];
    const times = ids.map((id) => {
      const seconds = leaseExpiryManager.renewAndGetTtlSeconds(id);
      const ttlReset = seconds > 0 ? leaseExpiryManager.clearSavedTtl(id) : null;
      if (ttlReset !== null) ttlResets.push(ttlReset);
      return seconds;
    });
    writer.clear();
    for (let at = ids.length - 1; at >= 0; at--)
      writeKeepAliveResponseFields(writer, ids[at] as LeaseId, times[at] as number);
    const fields = writer.toBuffer(0);
    if (ttlResets.length === 0) return fields;
    return Promise.all(ttlResets).then((areDone) =>
      areDone.includes(false) ? REPLY_ASKING_TO_RETRY_RENEWAL : fields,
    );
  };
  // Leases keep expiring while a long write is applied, so renewals must not wait for that write.
  const urgency: HooksToAvoidWaitingForApply = {
    onRequestArrived: (leaderRequest) =>
      leaseExpiryManager.renewBeforeLeadershipCheck(tryDecodeLeaseIds(leaderRequest)),
    dependsOnUnappliedEntries: (leaderRequest) =>
      !leaseExpiryManager.canRenewBeforeLogIsApplied(tryDecodeLeaseIds(leaderRequest)),
  };
  const ask = access.registerHandlerToRunOnLeader(RPC.Lease.LeaseKeepAlive.path, answer, { urgency });
  const needsOf = (ids: readonly LeaseId[]): GetRequiredPermissions =>
    function* () {
      for (const id of ids) yield* permissionsNeededForLease(id, machine.store);
    };
  const renew = async (call: ServerCall, ids: readonly LeaseId[]): Promise<readonly number[]> => {
    const leaderRequest = encodeMessage(ids.map((id) => [LEASE_KEEP_ALIVE_REQUEST_FIELDS.ID, id]));
    for (let attempts = 0; attempts < MAX_RENEWAL_ATTEMPTS; attempts++) {
      const fields = await ask(call, leaderRequest, needsOf(ids));
      // An empty reply normally asks for a retry (REPLY_ASKING_TO_RETRY_RENEWAL). The exception is lease id 0: protobuf
      // omits zeros, so its request and its regular reply are both empty.
      if (fields.length > 0 || leaderRequest.length === 0) return decodeTtls(new MessageCursor(fields));
    }
    throw etcdError("request timed out");
  };
  const batcher = new RenewalBatcher(context.clock);
  return streamingMethodAnsweringInOrder((call, fail) => {
    rejectOnLeaderLoss(context, call).catch(fail);
    const renewOne = batcher.createRenewFunctionForStream({
      renew: (ids) => renew(call, ids),
      mayBatchRenewal: (id) =>
        machine.store.leases.has(id) && (!authorizer.isAuthEnabled || authorizer.allows(call, needsOf([id]))),
    });
    return (request) => {
      let id = NO_LEASE;
      try {
        id = decodeWithinLimits(request, decodeKeepAliveLeaseId);
      } catch (error) {
        return Promise.reject(error as Error);
      }
      return renewOne(id, (seconds) => {
        const response = headerEncoder.encodeResponseWithWriter(machine.revision, (out) =>
          writeKeepAliveResponseFields(out, id, seconds),
        );
        context.streamActivityReporter?.reportStreamActivity(
          "request",
          call,
          request.length,
          response.length,
          null,
        );
        return response;
      });
    };
  }, context.queue);
}

function writeKeepAliveResponseFields(out: MessageWriter, id: LeaseId, seconds: number): void {
  out.writeField(LEASE_KEEP_ALIVE_RESPONSE_FIELDS.TTL, seconds);
  out.writeField(LEASE_KEEP_ALIVE_RESPONSE_FIELDS.ID, id);
}

function decodeTtls(answer: MessageCursor): number[] {
  const times: number[] = [];
  for (let tag = answer.nextTag(); tag !== null; tag = answer.nextTag()) {
    if (tag === integerTag(LEASE_KEEP_ALIVE_RESPONSE_FIELDS.ID)) times.push(0);
    if (tag === integerTag(LEASE_KEEP_ALIVE_RESPONSE_FIELDS.TTL))
      times[times.length - 1] = answer.readInteger();
    else answer.skip(tag & 7);
  }
  return times;
}

/** Decodes a LeaseKeepAliveRequest. */
function decodeKeepAliveLeaseId(cursor: MessageCursor): LeaseId {
  return cursor.seekToTag(integerTag(LEASE_KEEP_ALIVE_REQUEST_FIELDS.ID)) ? cursor.readBigInt() : NO_LEASE;
}

function decodeKeepAliveIds(cursor: MessageCursor): LeaseId[] {
  const ids: LeaseId[] = [];
  while (cursor.seekToTag(integerTag(LEASE_KEEP_ALIVE_REQUEST_FIELDS.ID))) ids.push(cursor.readBigInt());
  return ids;
}

/** Returns the lease ids in a forwarded request, or none if it is malformed. The handler reports that error later. */
function tryDecodeLeaseIds(leaderRequest: Buffer): readonly LeaseId[] {
  try {
    return decodeWithinLimits(leaderRequest, decodeKeepAliveIds);
  } catch {
    return [];
  }
}
