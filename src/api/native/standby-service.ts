/** Implements the Standby service of raft.proto. Like etcd's services, it reports failures as gRPC statuses. */
import { decodeStandbyNotes, hasStaleUsers } from "../../auth/stale-users.ts";
import { RaftKvError } from "../../base/errors.ts";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { NO_SPACE_ALARM } from "../../engine/kv/cluster-info.ts";
import { encodeCopiedLease } from "../../engine/kv/standby/items.ts";
import { addsData, decodeStandbyUpdate, type StandbyUpdate } from "../../engine/kv/standby/standby-step.ts";
import { visitCopiedVersionsAndLeases } from "../../engine/kv/standby/apply-step.ts";
import { featureWaitsText, MIN_VERSION_FOR_REVOCATIONS } from "../../engine/kv/cluster-version.ts";
import { AuthState } from "../../engine/kv/auth/auth-state.ts";
import { encodeAuthStateJson, parseAuthStateJson } from "../../engine/kv/standby/users.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { alarmMemberId } from "../../engine/node/checks/corruption-alarms.ts";
import type { Node } from "../../engine/node/node.ts";
import type { StoreCapacity } from "../../engine/node/maintenance/capacity.ts";
import { KEY_INDEX_BYTES_PER_CHANGE } from "../../engine/node/maintenance/compactor.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { RPC } from "../../net/methods.ts";
import { codecOfNativeMessage } from "../../net/wire/definition.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { type ServedMethod, serveUnary } from "../calls/pipeline.ts";
import type { AuthContext } from "../etcd/auth/auth-service.ts";
import { runStepsOnQueue } from "../etcd/long-range.ts";

export interface StandbyCopyKeeper {
  /** Saves the standby's data in a file. Resolves to its path, or to null if it is not complete yet. */
  keepCopy(): Promise<string | null>;
}

interface StandbyContext extends AuthContext {
  readonly standbyCopies: StandbyCopyKeeper;
  readonly node: Pick<Node, "status">;
  readonly capacity: StoreCapacity;
  readonly clusterId: string;
  /** Whether this member was started with a password for root, or with --require-auth. */
  readonly isStartedWithLogin?: boolean;
  readonly nowEpochMs?: () => number;
}

export function standbyService(context: StandbyContext): readonly ServedMethod[] {
  const { machine, access, queue, clusterId } = context;
  const reply = (): object => ({ clusterId, state: standbyState(machine, context.nowEpochMs?.() ?? 0) });
  return [
    serveUnary(context, RPC.Standby.ReadStandby, async ({ withLeases }, call) => {
      if (!withLeases) return reply();
      return { ...reply(), leases: await runStepsOnQueue(queue, call, encodeAllLeases(machine.store)) };
    }),
    serveUnary(context, RPC.Standby.KeepCopy, async () => {
      if (!machine.clusterInfo.isStandby) throw new RaftKvError("failedPrecondition", "this is no standby");
      return { path: (await context.standbyCopies.keepCopy()) ?? "", serverId: context.node.status().id };
    }),
    serveUnary(context, RPC.Standby.TakeStep, async (request, call) => {
      if (request.clusterId !== clusterId)
        throw new RaftKvError("failedPrecondition", "this is another cluster");
      const step = keepingOwnLogin(context, decodeStandbyUpdate(new MessageCursor(request.step)));
      await validateStandbyUpdate(context, step, call);
      if (addsData(step) && context.capacity.quotaAllowsStandbyUpdate(step))
        await disarmNoSpaceAlarms(context, call);
      await access.write(call, { kind: "standby", step });
      await access.awaitDiskWriteWithTimeout(context.waitUntilUsersSavedToDisk());
      return reply();
    }),
  ];
}

/** Returns the cluster's standby state, or null if it has never been a standby. `timeMs` is the current wall-clock time. */
export function standbyState({ clusterInfo, store, auth }: StateReader, timeMs: number): StandbyState | null {
  const { standby } = clusterInfo;
  if (standby === null) return null;
  const { revision, compactedRevision } = store;
  const notes = decodeStandbyNotes(standby.notes);
  // After a takeover from a lost source, the user accounts may be stale. The operator reviews them, and then creates
  // the role below to confirm the review. A role is used because the notes cannot change after a takeover.
  //
  // The role's name is unique to this takeover. A future standby of this cluster will copy the role, and must not
  // mistake it for its own review.
  const role = `users-checked-${standby.agent.toString(36)}`;
  const isUnchecked = notes.isSourceLost && hasStaleUsers(notes) && !auth.roles.has(role);
  return {
    ...standby,
    notes,
    revision,
    compactedRevision,
    timeMs: Math.floor(timeMs),
    ...(isUnchecked && { awaitedRole: role }),
  };
}

/**
 * Returns `{ continues: <source cluster id> }` if this cluster is a former standby that took over while its source was
 * still available. The source's revisions, leases and locks then remain valid here. Otherwise returns `{}`.
 */
export function sourceClusterFieldAfterTakeover({ clusterInfo: { standby } }: StateReader): {
  readonly continues?: string;
} {
  const notes = standby?.isOpen === true ? decodeStandbyNotes(standby.notes) : null;
  return notes === null || notes.isSourceLost ? {} : { continues: notes.sourceClusterId };
}

/**
 * Returns the step with the standby's users, if the source's would disable the authentication of one with its own login
 * (rule Y8). The member decides that before it proposes the step, so it holds for any agent.
 *
 * Authentication is the standby's own if it was enabled before the first load. The notes remember that, because the
 * source's users may replace the standby's later. This member has applied the agent's previous step (standby-client.ts).
 */
function keepingOwnLogin(
  { machine, isStartedWithLogin }: StandbyContext,
  step: StandbyUpdate,
): StandbyUpdate {
  const { standby } = machine.clusterInfo;
  if (standby === null || !machine.auth.isEnabled) return step;
  if (!isStartedWithLogin && standby.loads > 0 && !decodeStandbyNotes(standby.notes).hasOwnLogin) return step;
  const notes = { ...decodeStandbyNotes(step.notes), hasOwnLogin: true };
  const source = step.users === "" ? null : parseAuthStateJson(step.users);
  return {
    ...step,
    users: source?.isEnabled === false ? withOwnUsers(machine.auth, source) : step.users,
    notes: codecOfNativeMessage("raft.StandbyNotes").encode(notes).toString("base64"),
  };
}

/** Encodes the standby's users and roles with the source's revoked certificates, which count without authentication too. */
function withOwnUsers({ revision, tokenKey, users, roles }: AuthState, { revocations }: AuthState): string {
  return encodeAuthStateJson(new AuthState({ revision, tokenKey, users, roles, revocations }));
}

/**
 * Validates a change that the standby's agent has sent. Rejects if the data would not fit in memory or on disk. Also
 * rejects if the change enables authentication and the members cannot authenticate each other.
 */
async function validateStandbyUpdate(
  context: StandbyContext,
  step: StandbyUpdate,
  call: ServerCall,
): Promise<void> {
  const { machine, capacity, queue } = context;
  decodeStandbyNotes(step.notes);
  const users = step.users === "" ? null : parseAuthStateJson(step.users);
  if (users?.revocations.length && machine.clusterInfo.version < MIN_VERSION_FOR_REVOCATIONS) {
    const why = featureWaitsText("copying them", MIN_VERSION_FOR_REVOCATIONS, machine.clusterInfo.version);
    throw new RaftKvError(
      "failedPrecondition",
      `the source has revoked certificates. At the standby, ${why}`,
    );
  }
  if (users?.isEnabled && !machine.auth.isEnabled)
    await context.authEnabling.requireMembersRecogniseEachOther();
  if (!addsData(step) || step.action === "stage") return;
  const { store } = machine;
  let memoryBytes = step.action === "load" ? 0 : store.usage.memoryBytes;
  // Besides estimating memory, this scan detects damage in the data that the agent uploaded earlier. If the damage were
  // found only after the commit, the log entry could not be applied.
  const counting = visitCopiedVersionsAndLeases(store, step, (item) => {
    memoryBytes += KEY_INDEX_BYTES_PER_CHANGE + ("key" in item ? item.key.length : 0);
    return true;
  });
  const unpin = store.pin(store.revision);
  await runStepsOnQueue(queue, call, counting).finally(unpin);
  if (memoryBytes > capacity.maxIndexBytes) {
    const why = `the keys need ${memoryBytes} bytes of memory, and the index may take ${capacity.maxIndexBytes}`;
    throw new RaftKvError("failedPrecondition", `${why}: add memory`);
  }
  const diskBytes = step.parts > 0 ? store.stagedStandbyChunks.byteLength : 0;
  if (diskBytes > (capacity.resources?.freeDiskBytes ?? Infinity))
    throw new RaftKvError(
      "failedPrecondition",
      `each member needs ${diskBytes} more bytes of free disk space`,
    );
}

/**
 * Disarms the NOSPACE alarms of a standby's members. While one is active, the standby refuses all data, even a fresh
 * copy of its source.
 */
async function disarmNoSpaceAlarms(
  { machine, node, access }: StandbyContext,
  call: ServerCall,
): Promise<void> {
  const { isStandby, hasOutOfSpaceAlarm, alarms } = machine.clusterInfo;
  if (!isStandby || !hasOutOfSpaceAlarm) return;
  const members = new Set(node.status().configuration.map(({ id }) => alarmMemberId(id)));
  for (const alarm of alarms.filter(({ type, member }) => type === NO_SPACE_ALARM && members.has(member)))
    await access.write(call, { kind: "clusterInfo", change: { kind: "alarm", alarm, isActive: false } });
}

function* encodeAllLeases(store: StoreReader): Steps<Buffer> {
  const [items, pace] = [[] as Buffer[], store.newWorkBudget()];
  for (const lease of store.leases.all()) {
    items.push(encodeCopiedLease(lease));
    if (pace.chargeAndCheckExhausted(1)) yield;
  }
  return Buffer.concat(items);
}
