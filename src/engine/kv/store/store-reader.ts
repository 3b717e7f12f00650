/**
 * The read-only interface of the store. api/, watch/ and lease/ may use the store only through this interface
 * (tests/architecture.test.ts), and txn/ uses it for range requests.
 *
 * Key versions are referred to by numeric ids, so that large results take little memory. An id stays valid until the
 * end of the turn, or for as long as its revision is pinned.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { KeyVersion, KeyVersionWithValue, Revision } from "../key-version.ts";
import type { Leases } from "../leases.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import type { ChangeNumber, ChangeHistory } from "./history.ts";
import type { PinEvictionHandler } from "./pins.ts";
import type { Stamps } from "./stamps.ts";
import type { StoreOperationCounts } from "./store-counts.ts";
import type { VersionId } from "./version-table.ts";
import type { KeyVersionWithoutValue, VersionView } from "./version-view.ts";
import type { StagedStandbyChunks } from "../standby/staged-parts.ts";

export type {
  ChangeNumber,
  PinEvictionHandler,
  KeyVersionWithoutValue as EncodableVersion,
  VersionId,
  VersionView,
};

export type NumericFieldOfKeyVersion =
  "version" | "createRevision" | "modRevision" | "keyLength" | "valueLength";

export interface StoreReader {
  readonly revision: Revision;
  /** The oldest readable revision, or 0 if the store was never compacted. */
  readonly compactedRevision: Revision;
  readonly stagedStandbyChunks: Pick<StagedStandbyChunks, "read" | "byteLength">;
  readonly leases: LeaseReader;
  readonly history: Pick<
    ChangeHistory,
    "end" | "firstChangeSince" | "revisionOf" | "versionIdOf" | "changeNumberOf" | "previousVersionOf"
  >;
  readonly stamps: Pick<Stamps, "at" | "firstStampedRevision" | "clusterTimeMs" | "lastBackwardJump">;
  readonly operationCounts: StoreOperationCounts;
  readonly usage: StoreUsage;
  /**
   * Called for each put or deletion, with the number of bytes by which the live data grows or shrinks. api/limits/ uses
   * it to track quotas.
   */
  onKeyValueSizeChange: ((key: ByteString, bytes: number) => void) | null;
  /** How many keys a long operation may process before it yields to the event loop. */
  readonly maxKeysPerStep: number;
  /** Returns a new `WorkBudget`, which tells one long computation when to yield to the event loop. */
  newWorkBudget(): WorkBudget;

  /**
   * Protects a revision and all later changes from being freed, until the returned function is called. If a slow client
   * can delay that call, the caller must pass `onEvict`, so that a store near its size limit can ask for the pin back.
   */
  pin(revision: Revision, onEvict?: PinEvictionHandler | null): () => void;

  /** Returns a key's latest version, or null if the key does not exist. Ignores the writes of a transaction in progress. */
  get(key: ByteString): KeyVersionWithValue | null;
  /** Returns a key's version at `revision`, or null if the key did not exist then. The revision must be uncompacted or pinned. */
  getAtRevision(key: ByteString, revision: Revision): KeyVersionWithValue | null;
  /**
   * Returns the id of a key's version at `revision`, or null if the key did not exist then. The revision must be
   * uncompacted or pinned.
   */
  versionIdAt(key: ByteString, revision: Revision): VersionId | null;

  /** Yields each key's version at a pinned revision, in key order. Yields null for a key that did not exist then. */
  versionsAt(range: KeyRange, revision: Revision): Iterable<KeyVersionWithValue | null>;
  /** Calls `found` with the version of each key that the range had at a pinned revision. Stops when `found` returns false. */
  visitKeysAt(
    range: KeyRange,
    revision: Revision,
    isBackwards: boolean,
    pace: WorkBudget,
    found: (id: VersionId) => boolean,
  ): Steps<void>;
  /** Returns how many keys a range had at a pinned revision. */
  countKeysAt(range: KeyRange, revision: Revision, pace: WorkBudget): Steps<number>;
  /** Counts the keys in a range synchronously, including the uncommitted changes of a running transaction. */
  count(range: KeyRange): number;
  /**
   * Yields the committed changes of a range in order, starting at revision `since`. Yields null when the caller should
   * pause for other work.
   */
  findChangesInKeyRange(range: KeyRange, since: Revision, pace: WorkBudget): Iterable<ChangeNumber | null>;

  /** Returns the latest version of each key in a range, including deleted keys. Returns null if there are more than `maxKeys`. */
  latestVersionIds(range: KeyRange, maxKeys: number): VersionId[] | null;
  /** Calls `visit` with the latest version of each key in a range, including deleted keys. Stops when `visit` returns false. */
  visitLatestVersions(range: KeyRange, visit: (latest: VersionId) => boolean): void;
  /** Returns the version that `id` replaced, or null if there is none. The result may be a deletion. */
  previousVersionId(id: VersionId): VersionId | null;
  /**
   * Searches back from a key's `latest` version for the one that was current at `revision`. The result may be a
   * deletion, or null if the key has no version that old.
   */
  newestVersionIdAt(latest: VersionId, revision: Revision): VersionId | null;

  /** Returns the version with this id, which may be a deletion. */
  keyVersionById(id: VersionId): KeyVersion;
  /** Returns the version with this id, which must not be a deletion. */
  versionWithValue(id: VersionId): KeyVersionWithValue;
  /** Returns a reusable view, to encode many versions without allocating. */
  newKeyVersionView(): VersionView;
  /** Returns a sort key that groups values by their location on this member's disk. */
  diskLocationSortKey(id: VersionId): number;
  /** Copies a value to the start of `target`, through the read-ahead cache. Throws DamagedValueError. */
  readValue(id: VersionId, target: Buffer): void;
  /** Begins to load a value from the disk, without waiting for it. The id may have become invalid. */
  fetchValueAhead(id: VersionId): void;
  /** Reads a value without keeping it. Throws DamagedValueError. */
  verifyValue(version: KeyVersionWithValue): void;
  /** Throws DamagedValueError if the value is known to be damaged. Reads nothing. */
  throwIfDamaged(id: VersionId): void;
  /** Returns a version's key, without allocating a KeyVersion object. */
  keyOf(id: VersionId): ByteString;
  numericField(id: VersionId, field: NumericFieldOfKeyVersion): number;
}

/** Read-only access to leases, with one exception: the leader's LeaseExpiryManager sets `listener`. */
export type LeaseReader = Pick<Leases, "size" | "has" | "get" | "all" | "listener">;

export interface StoreUsage {
  /** The disk space used by the live keys and the history. */
  readonly liveBytes: number;
  /** The size of all segments, including dead records. */
  readonly fileBytes: number;
  /** The approximate memory use of the index. */
  readonly memoryBytes: number;
  readonly pinCount: number;
  readonly hasVersionsToFree: boolean;
}
