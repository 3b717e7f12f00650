/**
 * The state of the store as text, for snapshots. It is a list of sections, each a line of JSON:
 *
 *   {"retryCapacity":65536}                  once, as the first section
 *   {"revisions":[812,400]}                  the present and the compacted revision
 *   {"leases":["7",60]}                      the id and the TTL of each lease, the oldest first
 *   {"keys":["k1","v2",2,401,2,0]}           the keys: key, value, createRevision, modRevision, version, lease
 *   {"changes":["<base64>"]}                 the changes from the compacted revision on (change-record.ts)
 *   {"requests":["1/9","<fingerprint>",44]}  the remembered requests with their log index, oldest first
 *   {"routedCalls":["4/7",45,401,"<answer>"]} the remembered routed calls with their log index, and the revision and the
 *                                            response of their answer, oldest first. 0 and a text: why they were
 *                                            refused; 0 and "": no answer is known
 *   {"sessions":["4",7,0]}                   each frontend's `pending` and `forgotten`, least recently used first
 *   {"clusterInfo":["<JSON>"]}               cluster version, attributes of members and alarms, if any: see cluster-info.ts
 *   {"auth":[9,"<key>"]}                     users and roles, if there ever were any: see auth/auth-sections.ts
 *
 * A section is about SECTION_LENGTH characters long. There are any number of sections of each kind from the third on, in
 * this order. A lease is a text because it may have 64 bits; 0 stands for none. Servers that have applied the same log write
 * the same content, but for where a section ends if keys are created meanwhile. kv-state-loader.ts reads the sections.
 */
import type { AuthState } from "./auth/auth-state.ts";
import { authItems } from "./auth/auth-sections.ts";
import type { ClusterInfo } from "./cluster-info.ts";
import { NO_LEASE } from "./key-version.ts";
import type { FrozenRetries, RetryWindow } from "./retry-window.ts";
import type { FrozenRevisions, RevisionStore } from "./revision-store.ts";

/** A section ends when its strings have this many characters. */
export const SECTION_LENGTH = 65_536;

export interface KvState {
  /** The log index of the last entry that the state contains. */
  readonly appliedIndex: number;
  readonly store: RevisionStore;
  readonly retries: RetryWindow;
  readonly auth: AuthState;
  readonly clusterInfo: ClusterInfo;
}

/** The input of encodeSections, which iterates over each part once. */
export interface StateParts extends FrozenRetries {
  readonly retryCapacity: number;
  readonly store: FrozenRevisions;
  readonly auth: AuthState;
  readonly clusterInfo: ClusterInfo;
}

/** Yields the sections of a state, which must not change meanwhile. */
export function* sectionsOf({
  store,
  retries,
  auth,
  clusterInfo,
}: KvState): Generator<string, void, undefined> {
  const frozen = store.freeze();
  try {
    yield* encodeSections({
      retryCapacity: retries.capacity,
      store: frozen,
      auth,
      clusterInfo,
      ...retries.freeze(),
    });
  } finally {
    frozen.release();
  }
}

export function* encodeSections(parts: StateParts): Generator<string, void, undefined> {
  const { retryCapacity, store } = parts;
  yield JSON.stringify({ retryCapacity });
  yield JSON.stringify({ revisions: [store.revision, store.compactedRevision] });
  yield* pack("leases", store.leases, ({ id, ttlSeconds }) => [`${id}`, ttlSeconds]);
  yield* pack("keys", store.versions(), ({ key, value, createRevision, modRevision, version, lease }) => {
    return [key, value, createRevision, modRevision, version, lease === NO_LEASE ? 0 : `${lease}`];
  });
  // Base64 needs no escaping, and most of a snapshot can be changes.
  for (const changes of store.changes) yield `{"changes":["${changes.toString("base64")}"]}`;
  yield* pack("requests", parts.requests, ([name, last]) => [name, last.fingerprint, last.index]);
  yield* pack("routedCalls", parts.calls, ([name, { index, answer }]) => {
    const { revision, response } =
      typeof answer === "string" ? { revision: 0, response: answer } : (answer ?? NO_ANSWER);
    return [name, index, revision, response];
  });
  yield* pack("sessions", parts.sessions, ([routerId, { pending, forgotten }]) => [
    routerId,
    pending,
    forgotten,
  ]);
  yield* pack("clusterInfo", parts.clusterInfo.changes(), (change) => [JSON.stringify(change)]);
  for (const [name, items] of authItems(parts.auth)) yield* pack(name, items, (item) => item);
}

const NO_ANSWER = { revision: 0, response: "" };

export type Scalar = string | number | null;

/** Roughly what a number, or the quotes of a string, add to the length of a section. */
const SCALAR_LENGTH = 8;

/** What an item that is null counts: a section covers at most 1,024 of them. */
const NULL_LENGTH = SECTION_LENGTH / 1024;

/** A server does other things after each section. So there is an empty one when many items were null. */
function* pack<T>(
  name: string,
  items: Iterable<T | null>,
  flatten: (item: T) => readonly Scalar[],
): Generator<string, void, undefined> {
  let values: Scalar[] = [];
  let length = 0;
  for (const item of items) {
    if (item === null) length += NULL_LENGTH;
    for (const value of item === null ? [] : flatten(item)) {
      values.push(value);
      length += typeof value === "string" ? value.length + SCALAR_LENGTH : SCALAR_LENGTH;
    }
    if (length >= SECTION_LENGTH) {
      yield JSON.stringify({ [name]: values });
      values = [];
      length = 0;
    }
  }
  if (values.length > 0) yield JSON.stringify({ [name]: values });
}
