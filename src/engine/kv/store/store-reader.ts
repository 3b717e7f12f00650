/**
 * All that api/, watch/ and lease/ know of the store (tests/architecture.test.ts). txn/ answers ranges with it.
 *
 * A version is named by a number, so that a long result takes little memory. What a reader has found stays readable until the turn
 * ends, and longer under a pin.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { KeyVersion, LiveVersion, Revision } from "../key-version.ts";
import type { Leases } from "../leases.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import type { ChangeNumber, ChangeHistory } from "./history.ts";
import type { PinEvictionHandler } from "./pins.ts";
import type { Stamps } from "./stamps.ts";
import type { StoreCounts } from "./store-counts.ts";
import type { VersionId } from "./version-table.ts";
import type { EncodableVersion, VersionView } from "./version-view.ts";
import type { StagedParts } from "../standby/staged-parts.ts";

export type { ChangeNumber, PinEvictionHandler, EncodableVersion, VersionId, VersionView };

export type NumericVersionField = "version" | "createRevision" | "modRevision" | "keyLength" | "valueLength";

export interface StoreReader {
  readonly revision: Revision;
  /** The oldest readable revision, or 0 if the store was never compacted. */
  readonly compactedRevision: Revision;
  readonly staged: Pick<StagedParts, "read" | "byteLength">;
  readonly leases: LeaseReader;
  readonly history: Pick<
    ChangeHistory,
    "end" | "firstChangeSince" | "revisionOf" | "versionIdOf" | "changeNumberOf" | "previousVersionOf"
  >;
  readonly stamps: Pick<Stamps, "at" | "firstRevision" | "timeMs" | "lastBackwardJump">;
  readonly counts: StoreCounts;
  readonly usage: StoreUsage;
  /** Called for each change of a key, with the size difference of its key and value. api/limits/ uses it to track quotas. */
  onResize: ((key: ByteString, bytes: number) => void) | null;
  /** How many keys a long operation may process before it yields to the event loop. */
  readonly stepKeys: number;
  /** Returns a new `WorkBudget`, which tells one long computation when to yield to the event loop. */
  newWorkBudget(): WorkBudget;

  /**
   * Protects a revision and all later changes from being freed, until the returned function is called. A reader that
   * may wait for a client must pass an eviction callback.
   */
  pin(revision: Revision, onEvict?: PinEvictionHandler | null): () => void;

  /** Returns the version of a key without the changes of a running transaction; null if it is missing. */
  get(key: ByteString): LiveVersion | null;
  /** Returns the version that a key had at a readable revision; null if it was missing. */
  at(key: ByteString, revision: Revision): LiveVersion | null;
  /** Returns the id of a key's version at a readable revision, or null if the key was missing. */
  versionIdAt(key: ByteString, revision: Revision): VersionId | null;

  /** Yields the version of each key of a range at a pinned revision, in order; null for a key that had none. */
  versionsAt(range: KeyRange, revision: Revision): Iterable<LiveVersion | null>;
  /** Calls `found` with the live versions of a range at a pinned revision, until it returns false. */
  visitAt(
    range: KeyRange,
    revision: Revision,
    isBackwards: boolean,
    pace: WorkBudget,
    found: (id: VersionId) => boolean,
  ): Steps<void>;
  /** Returns how many keys a range had at a pinned revision. */
  countAt(range: KeyRange, revision: Revision, pace: WorkBudget): Steps<number>;
  /** Counts the keys in a range synchronously, including the uncommitted changes of a running transaction. */
  count(range: KeyRange): number;
  /** Yields the committed changes of a range from a revision on, in their order, and null at the end of each step. */
  changesOf(range: KeyRange, since: Revision, pace: WorkBudget): Iterable<ChangeNumber | null>;

  /** Returns the latest version of each key of a range, also of deleted ones; null if there are more than `maxKeys`. */
  latestVersionIds(range: KeyRange, maxKeys: number): VersionId[] | null;
  /** Calls `visit` with the latest version of each key of a range, also of deleted ones, until it returns false. */
  visitLatest(range: KeyRange, visit: (latest: VersionId) => boolean): void;
  /** Returns the version of the same key before this one, which may be a deletion; null if there is none. */
  previousVersionId(id: VersionId): VersionId | null;
  /** Returns the newest version of the same key up to a readable revision, which may be a deletion; null if there is none. */
  newestVersionIdAt(latest: VersionId, revision: Revision): VersionId | null;

  /** Returns the version with this id, which may be a deletion. */
  version(id: VersionId): KeyVersion;
  /** Returns the version with this id, which must not be a deletion. */
  liveVersion(id: VersionId): LiveVersion;
  /** Returns a reusable view, to encode many versions without allocating. */
  newView(): VersionView;
  /** Returns a sort key that groups values by their location on this member's disk. */
  diskOrderKey(id: VersionId): number;
  /** Copies a value to the start of `target`, through the read-ahead cache. Throws DamagedValue. */
  readValue(id: VersionId, target: Buffer): void;
  /** Throws DamagedValue if the value is known to be damaged. Reads nothing. */
  throwIfDamaged(id: VersionId): void;
  /** Returns a version's key, without allocating a KeyVersion object. */
  keyOf(id: VersionId): ByteString;
  numericField(id: VersionId, field: NumericVersionField): number;
}

/** Read-only access to leases. The leader's LeaseClock may also set the listener. */
export type LeaseReader = Pick<Leases, "size" | "has" | "get" | "all" | "listener">;

export interface StoreUsage {
  /** The disk space used by the live keys and the history. */
  readonly liveBytes: number;
  /** The size of all segments, including dead records. */
  readonly fileBytes: number;
  /** The approximate memory use of the index. */
  readonly memoryBytes: number;
  readonly pins: number;
  readonly isFreeing: boolean;
}
