/**
 * Encodes the state machine for a snapshot, which kv-state-loader.ts reads. A snapshot is a list of sections in the
 * order below. Each section is one line of JSON, such as {"revisions":[812,400]}.
 *
 *   section        content
 *   retryCapacity  the capacity of the retry window
 *   revisions      the current revision, the compacted revision
 *   leases         per lease, oldest first: id (a string, because it has 64 bits), TTL
 *   leaseTimes     per lease: id, log index of the grant, remaining seconds (0 means the full TTL).
 *                  Omits leases whose grant index and remaining seconds are both 0. Since cluster version 2.
 *   stamps         the time and author of each revision, kept in blocks (store/stamps.ts): first revision that has a
 *                  time, cluster time, checksum of all blocks but the newest, newest block. If the clock has ever
 *                  jumped back, two more fields give the revision of the last jump and the time before that jump.
 *                  Since cluster version 3.
 *   history        the revision of the oldest change in the segments
 *   segments       per segment: 1 if it holds no history, record count, size and checksum of the keys file and of the
 *                  values file, bitmap of dead records (store/value-segment.ts)
 *   requests       per client request kept to detect retries, oldest first: id, fingerprint, log index
 *   routedCalls    per frontend call kept to detect retries, oldest first: id, log index, revision, response.
 *                  Revision 0 marks a call without a stored response. The last field then holds the reason why the
 *                  call was refused, or "" if its response was not cached.
 *   sessions       per session, least recently used first: id, `lowestPendingCall`, `highestEvictedCall`
 *   clusterInfo    the cluster version, member attributes and alarms (cluster-info.ts)
 *   lineage        the running checksum of the log, and its values at the start of recent terms (lineage.ts).
 *                  Since cluster version 4.
 *   auth           users and roles, if any were ever created (auth/auth-sections.ts)
 *
 * The first two sections appear exactly once. The others are omitted when empty, and split at about
 * TARGET_SECTION_CHARS characters. At cluster version 1, the keys are stored inline instead of "history" and "segments"
 * (legacy/format4-keys.ts).
 */
import { assert } from "../../../base/assert.ts";
import type { AuthState } from "../auth/auth-state.ts";
import { authSectionItems } from "../auth/auth-sections.ts";
import { encodeClusterInfo, type ClusterInfo } from "../cluster-info.ts";
import { MIN_VERSION_FOR_SEGMENTS } from "../cluster-version.ts";
import { encodeStoreAsFormat4Sections } from "../legacy/format4-keys.ts";
import { packSections, encodeStampStateFields, type Scalar } from "./sections.ts";
import { FrozenStore, type PointInTimeSegment } from "../store/frozen-store.ts";
import type { FrozenRetryWindow, RetryWindow } from "../retries/retry-window.ts";
import type { RevisionStore } from "../store/revision-store.ts";
import { encodeLineageFields, NO_LINEAGE, type Lineage } from "./lineage.ts";

export interface KvState {
  /** The log index of the last entry that the state contains. */
  readonly appliedIndex: number;
  readonly store: RevisionStore;
  readonly retryWindow: RetryWindow;
  readonly auth: AuthState;
  readonly clusterInfo: ClusterInfo;
  readonly lineage?: Lineage;
}

/** The frozen parts of a state that go into a snapshot. `encodeSections` iterates over each part once. */
export interface UnencodedFrozenState extends FrozenRetryWindow {
  readonly retryCapacity: number;
  readonly store: FrozenStore;
  readonly auth: AuthState;
  readonly clusterInfo: ClusterInfo;
  readonly lineage?: Lineage;
}

/** The state at one moment, to be written to a snapshot while the state machine continues. */
export interface FrozenState {
  /** The log index of the last entry that the state contains. */
  readonly appliedIndex: number;
  /** The number of keys. */
  readonly keyCount: number;
  /** The segments that the snapshot refers to, or null if it contains its keys inline. */
  readonly segments: readonly PointInTimeSegment[] | null;
  /** Returns the lazily encoded sections. Must not be called after `release`. */
  sections(): Iterable<string>;
  /** Releases the frozen data. Idempotent. */
  release(): void;
}

/** Returns a point-in-time view of a state, in a millisecond or two for any number of keys. No transaction may be running. */
export function freezeState(state: KvState): FrozenState {
  const { appliedIndex, store, clusterInfo } = state;
  const frozen = new FrozenStore(
    store,
    clusterInfo.version >= MIN_VERSION_FOR_SEGMENTS ? "segments" : "history",
  );
  const parts = freezeStateGivenFrozenStore(state, frozen);
  let isReleased = false;
  return {
    appliedIndex,
    keyCount: frozen.keyCount,
    segments: frozen.segments,
    sections: () => {
      assert(!isReleased, "a frozen state is read before it is released");
      return encodeSections(parts);
    },
    release: () => {
      frozen.release();
      isReleased = true;
    },
  };
}

/** Combines an already frozen store with a point-in-time copy of the rest of the state. */
export function freezeStateGivenFrozenStore(
  { retryWindow, auth, clusterInfo, lineage = NO_LINEAGE }: KvState,
  frozen: FrozenStore,
): UnencodedFrozenState {
  return {
    retryCapacity: retryWindow.maxRememberedRequests,
    store: frozen,
    auth,
    clusterInfo,
    lineage,
    ...retryWindow.frozenCopy(),
  };
}

/** Yields the sections that the state would have if its store were empty. */
export function* sectionsWithEmptyStore(parts: UnencodedFrozenState): Generator<string, void, undefined> {
  yield JSON.stringify({ retryCapacity: parts.retryCapacity });
  yield JSON.stringify({ revisions: [1, 0] });
  yield* encodeNonStoreSections(parts);
}

/** Yields the sections of a state, which must not change meanwhile. */
export function* encodeStateSections(state: KvState): Generator<string, void, undefined> {
  const frozen = freezeState(state);
  try {
    yield* frozen.sections();
  } finally {
    frozen.release();
  }
}

function* encodeSections(parts: UnencodedFrozenState): Generator<string, void, undefined> {
  const { retryCapacity, store } = parts;
  yield JSON.stringify({ retryCapacity });
  yield JSON.stringify({ revisions: [store.revision, store.compactedRevision] });
  yield* packSections("leases", store.leases, ({ id, ttlSeconds }) => [`${id}`, ttlSeconds]);
  if (store.segments === null) {
    yield* encodeStoreAsFormat4Sections(store);
  } else {
    yield* packSections("leaseTimes", leaseTtlSnapshotRows(store), (item) => item);
    if (store.stamps.clusterTimeMs > 0)
      yield JSON.stringify({ stamps: encodeStampStateFields(store.stamps) });
    yield JSON.stringify({ history: [store.oldestChangeRevision] });
    yield* packSections(
      "segments",
      store.segments,
      ({ info: { predatesRetainedHistory, recordCount, keys, values, deadRecordBitmap } }) => {
        const bits = deadRecordBitmap.some((byte) => byte !== 0) ? deadRecordBitmap.toString("base64") : "";
        return [
          Number(predatesRetainedHistory),
          recordCount,
          keys.size,
          keys.checksum,
          values.size,
          values.checksum,
          bits,
        ];
      },
    );
  }
  yield* encodeNonStoreSections(parts);
}

function* encodeNonStoreSections(parts: UnencodedFrozenState): Generator<string, void, undefined> {
  yield* packSections("requests", parts.lastWriteByRequestId, ([name, last]) => [
    name,
    last.fingerprint,
    last.logIndex,
  ]);
  yield* packSections("routedCalls", parts.calls, ([name, { logIndex, answer }]) => {
    const { revision, response } =
      typeof answer === "string" ? { revision: 0, response: answer } : (answer ?? EMPTY_CACHED_RESPONSE);
    return [name, logIndex, revision, response];
  });
  yield* packSections("sessions", parts.sessions, ([routerId, { lowestPendingCall, highestEvictedCall }]) => [
    routerId,
    lowestPendingCall,
    highestEvictedCall,
  ]);
  yield* packSections("clusterInfo", encodeClusterInfo(parts.clusterInfo), (change) => [
    JSON.stringify(change),
  ]);
  if (parts.lineage?.checksum) yield JSON.stringify({ lineage: encodeLineageFields(parts.lineage) });
  for (const [name, items] of authSectionItems(parts.auth)) yield* packSections(name, items, (item) => item);
}

function* leaseTtlSnapshotRows(store: FrozenStore): Generator<readonly Scalar[], void, undefined> {
  for (const [at, { id, grantIndex }] of store.leases.entries()) {
    const seconds = store.leaseRemainingSeconds[at] ?? 0;
    if (grantIndex > 0 || seconds > 0) yield [`${id}`, grantIndex, seconds];
  }
}

const EMPTY_CACHED_RESPONSE = { revision: 0, response: "" };
