/**
 * Writes a RaftKV state as an etcd snapshot (schema.ts). The file omits:
 * - The storage version and the cluster version. etcd 3.5 and older accept a file without them, and newer releases
 *   upgrade it.
 * - The members, because every restore replaces the membership.
 * - The alarms.
 */
import { createHash } from "node:crypto";
import { requireDefined } from "../base/assert.ts";
import type { ByteString } from "../base/byte-string.ts";
import { encodeMessage, type Field } from "../base/protobuf/message-writer.ts";
import type { AuthState, User } from "../engine/kv/auth/auth-state.ts";
import { encodePermission } from "../engine/kv/auth/permission-message.ts";
import { type Permission } from "../engine/kv/auth/permission.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { UnencodedFrozenState } from "../engine/kv/state/kv-state.ts";
import { sortedInSteps } from "../engine/kv/sorting.ts";
import { WorkBudget, type Steps } from "../engine/kv/steps.ts";
import type { FrozenStore } from "../engine/kv/store/frozen-store.ts";
import type { ColdValueError } from "../engine/kv/cold-values.ts";
import type { LogPosition } from "../engine/raft/snapshot-position.ts";
import type { SnapshotHeader } from "../engine/storage/snapshot/snapshot-file.ts";
import { streamBboltFile, boltEntryOf, type Buckets, type FileChunk } from "./bbolt/bulk-writer.ts";
import type { BoltEntryToWrite } from "./bbolt/tree-layout.ts";
import { keyBucketEntries, writeRevisionKey } from "./key-entries.ts";
import { RAFTKV_BUCKET, raftkvBucketEntries } from "./raftkv-bucket.ts";
import { KEYS_IN_AUTH_BUCKET, BUCKETS, KEYS_IN_META_BUCKET, REVISION_KEY_BYTES } from "./schema.ts";

/** The number of entries to write before yielding to the event loop. Writing them takes a few milliseconds. */
const ENTRIES_PER_YIELD = 1024;

/**
 * Yields the chunks of an etcd snapshot file, and then one more chunk with the file's SHA-256.
 * `FileChunk.remainingFileBytes` does not count that last chunk. A yielded null lets the caller return to the event
 * loop, or fetch the value that `onColdValue` has just got.
 *
 * `state.store` must be a frozen view that includes the history. Throws RaftKvError if a value is damaged.
 */
export function* streamEtcdSnapshot(
  header: SnapshotHeader,
  state: UnencodedFrozenState,
  nowMs?: () => number,
  onColdValue?: (value: ColdValueError) => void,
): Generator<FileChunk | null, void, void> {
  const preparing = buildEtcdBuckets(header, state);
  let step = preparing.next();
  for (; step.done !== true; step = preparing.next()) yield null;
  const hash = createHash("sha256");
  for (const chunk of streamBboltFile(step.value, ENTRIES_PER_YIELD, nowMs, onColdValue)) {
    if (chunk !== null) hash.update(chunk.bytes);
    yield chunk;
  }
  yield { bytes: hash.digest(), remainingFileBytes: 0 };
}

function* buildEtcdBuckets(header: SnapshotHeader, state: UnencodedFrozenState): Steps<Buckets> {
  const { store, auth } = state;
  const pace = new WorkBudget(4 * ENTRIES_PER_YIELD);
  const base = yield* store.versionIdsSurvivingCompaction(pace);
  const stampBlocks = yield* store.findRevisionStampBlocks(base, pace);
  const idAt = (at: number): bigint => toUint64(store.leases[at]?.id ?? 0);
  const leases = yield* sortedInSteps([...store.leases.keys()], (a, b) => (idAt(a) < idAt(b) ? -1 : 1), pace);
  return {
    ...Object.fromEntries(Object.values(BUCKETS).map((name) => [name, () => []])),
    [BUCKETS.key]: () => keyBucketEntries(store, base),
    [BUCKETS.lease]: () => leases.values().map((at) => boltEntryForLease(store, at)),
    [BUCKETS.meta]: () => metaEntries(header.position, store.compactedRevision),
    [BUCKETS.auth]: () => authEntries(auth),
    [BUCKETS.users]: () => userOrRoleEntries(auth.users, userFields),
    [BUCKETS.roles]: () => userOrRoleEntries(auth.roles, permissionsAsProtoFields),
    [RAFTKV_BUCKET]: () => raftkvBucketEntries(header, state, stampBlocks()),
  };
}

function boltEntryForLease({ leases, leaseRemainingSeconds }: FrozenStore, at: number): BoltEntryToWrite {
  const { id, ttlSeconds } = requireDefined(leases[at], "the lease was frozen");
  const lease = encodeMessage([
    [1, id],
    [2, ttlSeconds],
    [3, leaseRemainingSeconds[at] ?? 0],
  ]);
  return boltEntryOf(encodeUint64(id).toString("latin1"), lease);
}

function metaEntries({ index, term }: LogPosition, compactedRevision: Revision): readonly BoltEntryToWrite[] {
  const compacted = Buffer.alloc(REVISION_KEY_BYTES);
  writeRevisionKey(compacted, 0, compactedRevision, 0);
  const compactions =
    compactedRevision > 0
      ? [KEYS_IN_META_BUCKET.finishedCompaction, KEYS_IN_META_BUCKET.scheduledCompaction]
      : [];
  return [
    // Without this key, etcd 3.6 cannot tell the storage version.
    boltEntryOf(KEYS_IN_META_BUCKET.configuration, Buffer.from('{"auto_leave":false}')),
    boltEntryOf(KEYS_IN_META_BUCKET.index, encodeUint64(index)),
    ...compactions.map((key) => boltEntryOf(key, compacted)),
    boltEntryOf(KEYS_IN_META_BUCKET.term, encodeUint64(term)),
  ];
}

function authEntries({ isEnabled, revision }: AuthState): readonly BoltEntryToWrite[] {
  return [
    boltEntryOf(KEYS_IN_AUTH_BUCKET.isEnabled, Buffer.of(Number(isEnabled))),
    boltEntryOf(KEYS_IN_AUTH_BUCKET.revision, encodeUint64(revision)),
  ];
}

/** Yields users or roles in name order, each as a message with the name in field 1. */
function* userOrRoleEntries<T>(
  named: ReadonlyMap<ByteString, T>,
  fieldsOf: (item: T) => readonly Field[],
): Generator<BoltEntryToWrite, void, void> {
  for (const name of [...named.keys()].toSorted()) {
    yield boltEntryOf(name, encodeMessage([[1, name], ...fieldsOf(named.get(name) as T)]));
  }
}

/** Returns the fields of an authpb.User. If the hash is not bcrypt, etcd refuses logins until the password is changed. */
function userFields({ passwordHash, roles }: User): readonly Field[] {
  const options = encodeMessage([[1, Number(passwordHash === null)]]);
  return [[2, passwordHash ?? ""], ...roles.map((role): Field => [3, role]), [4, options]];
}

function permissionsAsProtoFields(permissions: readonly Permission[]): readonly Field[] {
  return permissions.map((permission) => [2, encodePermission(permission)]);
}

function toUint64(value: number | bigint): bigint {
  return BigInt.asUintN(64, BigInt(value));
}

function encodeUint64(value: number | bigint): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(toUint64(value));
  return bytes;
}
