/**
 * Streams a snapshot in etcd's format directly from the store, without a temporary file. The snapshot contains every
 * write that was acknowledged before the call. A member without a leader sends none, because etcdctl would replace a
 * newer backup with it. The exceptions are a leader and the only voter, if their disk is full.
 */
import type { ColdValueError } from "../../../engine/kv/cold-values.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { bytesTag } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { lengthPrefixOf } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import { etcdError, STANDBY_NOT_LOADED_ERROR_TEXT } from "../../../net/wire/etcd-errors.ts";
import { NON_BCRYPT_USERS_WARNING, usersWithoutBcrypt } from "../../../engine/kv/auth/password-hash.ts";
import type { UnencodedFrozenState } from "../../../engine/kv/state/kv-state.ts";
import { asRepairableDamageOrRethrow, DamagedValueError } from "../../../engine/kv/damaged-values.ts";
import type { PinEvictionHandler } from "../../../engine/kv/store/store-reader.ts";
import { SNAPSHOT_RESPONSE_FIELDS } from "../../../engine/kv/txn/etcd-fields.ts";
import { pause, raceTimer } from "../../../base/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { FileChunk } from "../../../etcd-files/bbolt/bulk-writer.ts";
import { streamEtcdSnapshot } from "../../../etcd-files/snapshot-export.ts";
import type { SnapshotHeader } from "../../../engine/storage/snapshot/snapshot-file.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { ROUTING_RETRY_DELAY_MS } from "../../../routing/writes/write-routing.ts";
import { toGrpcErrorIfDamagedValue, waitForValueRepair } from "../damaged-value.ts";
import { waitForColdValue } from "../long-range.ts";
import { ETCD_VERSION } from "../header.ts";
import type { EtcdContext } from "../context.ts";
import { RPC } from "../../../net/methods.ts";
import { type ServedMethod, serveStream } from "../../calls/pipeline.ts";

/** How long a snapshot waits for a leader: enough for an election. */
const LEADER_WAIT_MS = 2000;
/** How long a Snapshot call waits for this member to catch up with the leader before the call fails. */
const CATCH_UP_WITH_LEADER_TIMEOUT_MS = 7000;
/** A client that stops reading for this long is dropped, because its snapshot keeps history from being freed. */
const IDLE_TIMEOUT_MS = 5 * 60_000;
/** A shorter idle timeout, which applies when the store is nearly full and needs the space that the snapshot pins. */
const LOW_SPACE_STREAM_IDLE_TIMEOUT_MS = 2000;

/** What a snapshot holds besides its current chunk: lists of keys, leases and remembered writes, and a page per tree level. */
const KEPT_BYTES = { perKey: 4, perLease: 24, perRetryEntry: 8, fixed: 128 * 1024 };

const SNAPSHOT_ABORTED_ERROR = new GrpcError(
  STATUS.unavailable,
  "the snapshot was given up: this member needs the space of the compacted revisions that it has. Save another one",
);

/** etcdctl would retry UNAVAILABLE without end, so that a nightly job would hang. */
const NO_LEADER_ERROR = new GrpcError(
  STATUS.failedPrecondition,
  'this member has no leader, so its data may be old. In an emergency, run "raftkv snapshot save --consistency local"',
);

export interface SnapshotContext extends Pick<
  EtcdContext,
  "audit" | "machine" | "authorizer" | "queue" | "clock" | "hasLeader"
> {
  readonly node: Pick<Node, "awaitLinearizableRead" | "status" | "termAt" | "maintenance" | "logFeed">;
  readonly clusterId: string;
  readonly log: Pick<Logger, "warn">;
}

export function serveSnapshotRpc(context: SnapshotContext): ServedMethod {
  const serve = (_: unknown, stream: ServerStream): Promise<void> =>
    sendSnapshot(context, stream).catch((error: unknown) => {
      if (error instanceof DamagedValueError) throw toGrpcErrorIfDamagedValue(error);
      throw error instanceof RaftKvError ? new GrpcError(STATUS.unavailable, error.message) : error;
    });
  return serveStream(context, RPC.Maintenance.Snapshot, serve);
}

async function sendSnapshot(context: SnapshotContext, stream: ServerStream): Promise<void> {
  const { authorizer, queue, log, clock } = context;
  const { call } = stream;
  const isCurrent = await tryCatchUpWithLeader(context, stream);
  authorizer.check(call, NO_PERMISSIONS_REQUIRED);
  if (!isCurrent && mayBeBehind(context.node.status())) throw NO_LEADER_ERROR;
  if (context.node.logFeed.isStandbyAwaitingFirstCopy)
    throw new GrpcError(STATUS.failedPrecondition, STANDBY_NOT_LOADED_ERROR_TEXT);
  let progressMs = clock.nowMs();
  const { header, state } = await pinSnapshotState(context, (pressure) => {
    if (pressure === "near" && clock.nowMs() - progressMs < LOW_SPACE_STREAM_IDLE_TIMEOUT_MS) return;
    state.store.release();
    call.fail(SNAPSHOT_ABORTED_ERROR);
  });
  try {
    const { revision, keyCount, leases } = state.store;
    const keptBytes =
      KEPT_BYTES.fixed +
      KEPT_BYTES.perKey * keyCount +
      KEPT_BYTES.perLease * leases.length +
      KEPT_BYTES.perRetryEntry * context.machine.retryEntryCount;
    context.audit.recordDownload("a snapshot", authorizer.authorOf(call));
    if (!isCurrent)
      log.warn("a snapshot is sent without a quorum, and may lack the latest writes", { revision });
    const users = usersWithoutBcrypt(state.auth);
    if (users.length > 0) log.warn(NON_BCRYPT_USERS_WARNING, { users });
    const coldValues: ColdValueError[] = [];
    const chunks = readChunksAndResumeAfterRepair(() =>
      streamEtcdSnapshot(
        header,
        state,
        () => clock.nowMs(),
        (value) => coldValues.push(value),
      ),
    );
    for (;;) {
      const step = await queue.run(() => (call.isOver ? null : chunks.next()), call.connection);
      if (step === null || step.done === true) return;
      if (step.value instanceof DamagedValueError) {
        if (!(await waitForValueRepair(clock, call, step.value))) throw step.value;
        await context.node.maintenance.valueRepair.untilRepaired();
      } else if (step.value !== null) {
        // A chunk may be a part of a large value, all of which stays in memory.
        call.memory.keepInsideGate(keptBytes + step.value.bytes.buffer.byteLength);
        await sendChunk(context, stream, step.value);
      }
      for (const value of coldValues.splice(0)) await waitForColdValue(call, value);
      progressMs = clock.nowMs();
    }
  } finally {
    state.store.release();
  }
}

/**
 * Yields the snapshot file's chunks. If a value is damaged, yields the error so that the caller can wait for the
 * repair. When the caller resumes this generator, the generator starts the file again and skips the bytes already sent.
 */
function* readChunksAndResumeAfterRepair(
  begin: () => Iterable<FileChunk | null>,
): Generator<FileChunk | DamagedValueError | null, void, void> {
  for (let sentBytes = 0; ;) {
    let end = 0;
    try {
      for (const chunk of begin()) {
        end += chunk?.bytes.length ?? 0;
        if (chunk === null || end <= sentBytes) yield null;
        else yield { ...chunk, bytes: chunk.bytes.subarray(chunk.bytes.length - (end - sentBytes)) };
        sentBytes = Math.max(sentBytes, end);
      }
      return;
    } catch (error) {
      yield asRepairableDamageOrRethrow(error);
    }
  }
}

/** A leader whose disk is full cannot confirm a read, and the only voter cannot even elect itself. */
function mayBeBehind({ id, role, diskFull, configuration }: RaftStatus): boolean {
  const voters = votersOf(configuration);
  const isOnlyVoter = voters.length === 1 && voters[0] === id;
  return !(diskFull && (role === "leader" || isOnlyVoter));
}

/** Waits as a linearizable read does, and resolves to true. Resolves to false if no leader can provide a read index. */
async function tryCatchUpWithLeader(
  { node, authorizer, clock }: SnapshotContext,
  stream: ServerStream,
): Promise<boolean> {
  const startMs = clock.nowMs();
  const leaderMs = Math.min(LEADER_WAIT_MS, (stream.call.remainingMs ?? Infinity) / 2);
  for (;;) {
    const { kind } = await node.awaitLinearizableRead();
    if (kind === "ready") return true;
    if (kind === "overloaded") throw etcdError("too many requests");
    if (kind === "stopping") throw etcdError("server stopped");
    const { leaderId, role, diskFull } = node.status();
    const waitedMs = clock.nowMs() - startMs;
    // A new leader with a full disk cannot commit an entry, so it cannot serve ReadIndex. Treat that as having no
    // leader.
    const lacksLeader = leaderId === null || (role === "leader" && diskFull);
    if (lacksLeader && waitedMs >= leaderMs && !authorizer.isMemberCatchingUp) return false;
    if (waitedMs >= CATCH_UP_WITH_LEADER_TIMEOUT_MS || stream.signal.aborted) {
      const why = diskFull ? "its disk is full" : "it has not caught up";
      throw new GrpcError(
        STATUS.unavailable,
        `this member lacks the latest writes, because ${why}: ask another one`,
      );
    }
    await pause(clock, ROUTING_RETRY_DELAY_MS);
  }
}

/** Pins the state for a snapshot, as soon as no log entry is partly applied. */
async function pinSnapshotState(
  context: SnapshotContext,
  onPressure: PinEvictionHandler,
): Promise<{ readonly header: SnapshotHeader; readonly state: UnencodedFrozenState }> {
  const { node, machine, clusterId, clock } = context;
  for (;;) {
    const { configuration } = node.status();
    const index = machine.appliedIndex;
    if (index === 0 || configuration.length === 0)
      throw new GrpcError(STATUS.unavailable, "this member has no data yet: ask another one");
    // `termAt` returns null if a snapshot from the leader is about to replace this member's state. In that case, wait.
    const term = node.termAt(index);
    if (term !== null && !machine.isApplying) {
      const header = { clusterId, position: { index, term }, configuration };
      return { header, state: machine.openFrozenViewWithHistory(onPressure) };
    }
    await pause(clock, 1);
  }
}

/** Sends one SnapshotResponse. The `blob` field is encoded last, so that the chunk can be sent without being copied. */
async function sendChunk(
  { clock }: SnapshotContext,
  stream: ServerStream,
  { bytes, remainingFileBytes }: FileChunk,
): Promise<void> {
  const fields = new MessageWriter(64);
  fields.writeInteger(bytes.length);
  fields.writeInteger(bytesTag(SNAPSHOT_RESPONSE_FIELDS.blob));
  fields.writeField(SNAPSHOT_RESPONSE_FIELDS.version, ETCD_VERSION);
  fields.writeField(SNAPSHOT_RESPONSE_FIELDS.remaining_bytes, remainingFileBytes);
  fields.writeBytes(lengthPrefixOf(fields.byteLength + bytes.length));
  stream.call.sendPartOfMessage(fields.toBuffer(0));
  await raceTimer(
    clock,
    IDLE_TIMEOUT_MS,
    () => stream.send(bytes),
    () =>
      Promise.reject(new GrpcError(STATUS.deadlineExceeded, "the client has stopped reading the snapshot")),
  );
}
