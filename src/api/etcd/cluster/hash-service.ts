/** etcd's Hash and HashKV calls, with which clients check that members have the same data. */
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";
import { callTimeoutMs, MAX_ROUND_TRIP_MS } from "../../../net/grpc/client/round-trips.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { revisionRefusal } from "../../../engine/kv/txn/range-read.ts";
import type { StateHasher } from "../../../engine/node/checks/state-hasher.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { runStepsOnQueue } from "../long-range.ts";
import type { CompactedRevisionHashes, RevisionHash } from "./compaction-hashes.ts";
import type { EtcdContext } from "../context.ts";
import type { EtcdMessages } from "../../../net/wire/etcd-codec.ts";
import { etcdError, ETCD_TEXT_BY_REFUSAL } from "../../../net/wire/etcd-errors.ts";
import { WorkBudget } from "../../../engine/kv/steps.ts";
import { keyIndexHash } from "../../../engine/kv/state/index-hash.ts";
import { computeEtcdHashKv } from "../../../etcd-files/key-hash.ts";
import { HEADER_REQUESTING_KEY_INDEX_HASH, NON_KEY_STATE_HASH_HEADER } from "../../../health/member-calls.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { int64ToNearestNumber } from "../../../base/protobuf/message-cursor.ts";

/** How many keys are hashed in one step. */
const KEYS_PER_STEP = 1024;

export function hashService(
  context: EtcdContext,
  hasher: StateHasher,
  kept: CompactedRevisionHashes,
): readonly ServedMethod[] {
  return [
    serveUnary(context, RPC.Maintenance.Hash, hashHandler(context)),
    serveUnary(context, RPC.Maintenance.HashKV, hashKvHandler(context, hasher, kept)),
  ];
}

function hashHandler(context: EtcdContext): Handler {
  return async (_, call) => {
    const { access, machine, headerEncoder } = context;
    await access.prepareSerializableRead(call, NO_PERMISSIONS_REQUIRED);
    const { revision } = machine;
    return headerEncoder.encodeResponse(revision, "HashResponse", {
      hash: await hashKeysAtRevision(context, revision, call, keyIndexHash),
    });
  };
}

function hashKvHandler(
  context: EtcdContext,
  hasher: StateHasher,
  kept: CompactedRevisionHashes,
): Handler<EtcdMessages["HashKVRequest"]> {
  return async (request, call) => {
    const { access, machine, headerEncoder } = context;
    const wanted = int64ToNearestNumber(request.revision);
    await access.prepareSerializableRead(call, NO_PERMISSIONS_REQUIRED);
    const waitMs = call.header(NON_KEY_STATE_HASH_HEADER);
    if (waitMs !== null) {
      const untilMs = context.clock.nowMs() + Math.min(Number(waitMs), callTimeoutMs(0, MAX_ROUND_TRIP_MS));
      let state = await hasher.hashAllStateExceptKeys(wanted);
      // The hasher waits only briefly, and members that are far apart reach an index at different times.
      while (state !== null && state.index < wanted && context.clock.nowMs() < untilMs && !call.isOver)
        state = await hasher.hashAllStateExceptKeys(wanted);
      if (state === null) throw new GrpcError(STATUS.unavailable, "the member stops, or installs a snapshot");
      return headerEncoder.encodeResponse(machine.revision, "HashKVResponse", {
        hash: Number.parseInt(state.hash.slice(0, 8), 16),
        hash_revision: state.index,
      });
    }
    const revision = wanted > 0 ? wanted : machine.revision;
    const isOfIndex = call.header(HEADER_REQUESTING_KEY_INDEX_HASH) !== null;
    const earlier = isOfIndex ? undefined : kept.savedHashAt(wanted);
    const compute = async (): Promise<RevisionHash> => {
      const { store } = machine;
      const { compactedRevision } = store;
      const computed = {
        hash: await hashKeysAtRevision(context, revision, call, isOfIndex ? keyIndexHash : computeEtcdHashKv),
        compactedRevision,
      };
      if (!isOfIndex) kept.cacheHashKvResult(store, revision, computed);
      return computed;
    };
    const found = earlier === undefined ? await compute() : ((await earlier) ?? (await compute()));
    const fields = {
      hash: found.hash,
      // etcd reports -1 before the first compaction.
      compact_revision: found.compactedRevision || -1,
      hash_revision: revision,
    };
    return headerEncoder.encodeResponse(machine.revision, "HashKVResponse", fields);
  };
}

/**
 * Hashes the keys at `revision`. Members with the same compacted revision get the same hash.
 *
 * The first step of hashing runs synchronously and pins `revision`. If it waited for a later turn, an installed
 * snapshot could replace `machine.store` after `revision` was validated.
 */
function hashKeysAtRevision(
  { machine, queue }: EtcdContext,
  revision: Revision,
  call: ServerCall,
  hashOf: typeof computeEtcdHashKv,
): Promise<number> {
  const refusal = revisionRefusal(machine.store, revision);
  if (refusal !== null) throw etcdError(ETCD_TEXT_BY_REFUSAL[refusal]);
  return runStepsOnQueue(
    queue,
    call,
    hashOf(machine, revision, new WorkBudget(KEYS_PER_STEP, () => queue.clock.nowMs())),
  );
}
