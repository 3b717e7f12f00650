/**
 * The state of the store as text, for snapshots. It is a list of sections, each a line of JSON:
 *
 *   {"retryCapacity":65536}                  once, as the first section
 *   {"revisions":[812,400]}                  the present and the compacted revision
 *   {"leases":["7",60]}                      the id and the TTL of each lease, the oldest first
 *   {"leaseTimes":["7",52,45]}               from cluster version 2 on: the index of a lease's grant, and the seconds that it
 *                                            has left (0: all), unless both are 0
 *   {"stamps":[2,<time>,<crc>,"AAE="]}       from cluster version 3 on: the first revision with a stamp, the latest time, the
 *                                            checksum of the earlier blocks of stamps, and the newest one (store/stamps.ts);
 *                                            after a step back, also its revision and the time before it
 *   {"history":[398]}                        the revision of the oldest change that the segments have
 *   {"segments":[0,3,150,<crc>,9,<crc>,"AQ=="]} whether it is a base segment, its records, size and checksum of its keys and
 *                                            of its values, and which records are dead (store/value-segment.ts)
 *   {"requests":["1/9","<fingerprint>",44]}  the remembered requests with their log index, oldest first
 *   {"routedCalls":["4/7",45,401,"<answer>"]} the remembered routed calls with their log index, and the revision and the
 *                                            response of their answer, oldest first. 0 and a text: why they were
 *                                            refused; 0 and "": no answer is known
 *   {"sessions":["4",7,0]}                   each frontend's `lowestPendingCall` and `highestEvictedCall`, least recently used first
 *   {"clusterInfo":["<JSON>"]}               cluster version, attributes of members and alarms, if any: see cluster-info.ts
 *   {"lineage":[<crc>,0,44,<crc>]}           from cluster version 4 on: see lineage.ts
 *   {"auth":[9,"<key>"]}                     users and roles, if there ever were any: see auth/auth-sections.ts
 *
 * A section is about TARGET_SECTION_CHARS characters long. There are any number of sections of each kind from the third on, in
 * this order. A lease is a text because it may have 64 bits. At cluster version 1, the keys themselves take the place of
 * "history" and "segments" (legacy/format4-keys.ts). kv-state-loader.ts reads the sections.
 */
import { assert } from "../../../base/assert.ts";
import type { AuthState } from "../auth/auth-state.ts";
import { authSectionItems } from "../auth/auth-sections.ts";
import type { ClusterInfo } from "../cluster-info.ts";
import { SEGMENTS_VERSION } from "../cluster-version.ts";
import { format4Sections } from "../legacy/format4-keys.ts";
import { packSections, stampFields, type Scalar } from "./sections.ts";
import { FrozenStore, type FrozenSegment } from "../store/frozen-store.ts";
import type { FrozenRetries, RetryWindow } from "../retries/retry-window.ts";
import type { RevisionStore } from "../store/revision-store.ts";
import { lineageFields, NO_LINEAGE, type Lineage } from "./lineage.ts";

export interface KvState {
  /** The log index of the last entry that the state contains. */
  readonly appliedIndex: number;
  readonly store: RevisionStore;
  readonly retries: RetryWindow;
  readonly auth: AuthState;
  readonly clusterInfo: ClusterInfo;
  readonly lineage?: Lineage;
}

/** The input of encodeSections, which iterates over each part once. */
export interface StateParts extends FrozenRetries {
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
  readonly size: number;
  /** The segments that the sections refer to, or null if the sections contain the keys. */
  readonly segments: readonly FrozenSegment[] | null;
  /** Returns the lazily encoded sections. Must not be called after `release`. */
  sections(): Iterable<string>;
  /** Releases the frozen data. Idempotent. */
  release(): void;
}

/** Returns a point-in-time view of a state, in a millisecond or two for any number of keys. No transaction may be running. */
export function freezeState(state: KvState): FrozenState {
  const { appliedIndex, store, clusterInfo } = state;
  const frozen = new FrozenStore(store, clusterInfo.version >= SEGMENTS_VERSION ? "segments" : "history");
  const parts = freezeParts(state, frozen);
  let isReleased = false;
  return {
    appliedIndex,
    size: frozen.size,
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
export function freezeParts(
  { retries, auth, clusterInfo, lineage = NO_LINEAGE }: KvState,
  frozen: FrozenStore,
): StateParts {
  return { retryCapacity: retries.capacity, store: frozen, auth, clusterInfo, lineage, ...retries.freeze() };
}

/** Yields the sections that the state would have if its store were empty. */
export function* sectionsWithoutStore(parts: StateParts): Generator<string, void, undefined> {
  yield JSON.stringify({ retryCapacity: parts.retryCapacity });
  yield JSON.stringify({ revisions: [1, 0] });
  yield* sectionsAfterStore(parts);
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

function* encodeSections(parts: StateParts): Generator<string, void, undefined> {
  const { retryCapacity, store } = parts;
  yield JSON.stringify({ retryCapacity });
  yield JSON.stringify({ revisions: [store.revision, store.compactedRevision] });
  yield* packSections("leases", store.leases, ({ id, ttlSeconds }) => [`${id}`, ttlSeconds]);
  if (store.segments === null) {
    yield* format4Sections(store);
  } else {
    yield* packSections("leaseTimes", savedTtlItems(store), (item) => item);
    if (store.stamps.timeMs > 0) yield JSON.stringify({ stamps: stampFields(store.stamps) });
    yield JSON.stringify({ history: [store.historyStart] });
    yield* packSections(
      "segments",
      store.segments,
      ({ info: { isBase, records, keys, values, deadBitmap } }) => {
        const bits = deadBitmap.some((byte) => byte !== 0) ? deadBitmap.toString("base64") : "";
        return [Number(isBase), records, keys.size, keys.checksum, values.size, values.checksum, bits];
      },
    );
  }
  yield* sectionsAfterStore(parts);
}

function* sectionsAfterStore(parts: StateParts): Generator<string, void, undefined> {
  yield* packSections("requests", parts.requests, ([name, last]) => [name, last.fingerprint, last.index]);
  yield* packSections("routedCalls", parts.calls, ([name, { index, answer }]) => {
    const { revision, response } =
      typeof answer === "string" ? { revision: 0, response: answer } : (answer ?? NO_ANSWER);
    return [name, index, revision, response];
  });
  yield* packSections("sessions", parts.sessions, ([routerId, { lowestPendingCall, highestEvictedCall }]) => [
    routerId,
    lowestPendingCall,
    highestEvictedCall,
  ]);
  yield* packSections("clusterInfo", parts.clusterInfo.toChanges(), (change) => [JSON.stringify(change)]);
  if (parts.lineage?.checksum) yield JSON.stringify({ lineage: lineageFields(parts.lineage) });
  for (const [name, items] of authSectionItems(parts.auth)) yield* packSections(name, items, (item) => item);
}

function* savedTtlItems(store: FrozenStore): Generator<readonly Scalar[], void, undefined> {
  for (const [at, { id, grantIndex }] of store.leases.entries()) {
    const seconds = store.remainingSeconds[at] ?? 0;
    if (grantIndex > 0 || seconds > 0) yield [`${id}`, grantIndex, seconds];
  }
}

const NO_ANSWER = { revision: 0, response: "" };
