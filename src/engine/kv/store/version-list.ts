import { assert } from "../../../base/assert.ts";
import type { KeyVersionWithValue } from "../key-version.ts";
import { runAllSteps, type Steps } from "../steps.ts";
import type { EncodableVersion, StoreReader, VersionId, VersionView } from "./store-reader.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

/** Which fields of each version a response includes. */
export type IncludedFields = "all" | "keysAndLeases" | "keys";

/** How many key versions of a long list are prefetched into the CPU cache at a time. Must be a power of 2. */
const KEY_VERSIONS_PER_CPU_PREFETCH = 32;

/** Long lists use a typed array, because a plain array takes twice the memory and leaves much more garbage as it grows. */
export type VersionIds = VersionId[] | Uint32Array;

/** A lazy list: its length is known, but its versions are not found until `lookUpVersions` runs. */
interface DeferredVersionLookup {
  readonly length: number;
  readonly lookUpVersions: () => Steps<VersionList>;
}

/**
 * The key versions that a request returns, stored as ids. The ids stay valid until the turn ends, or for as long as
 * their revision is pinned.
 */
export class VersionList {
  readonly includedFields: IncludedFields;
  readonly #store: StoreReader;
  #idsOrDeferredLookup: Readonly<VersionIds> | DeferredVersionLookup;
  #reusedKeyVersionView: VersionView | null = null;
  /** The ids, once `keyVersionViewAt` has been called. */
  #viewedIds: Readonly<VersionIds> | null = null;
  #prefetchStartPosition = -1;

  constructor(
    store: StoreReader,
    content: Readonly<VersionIds> | DeferredVersionLookup,
    shown: IncludedFields = "all",
  ) {
    this.includedFields = shown;
    this.#store = store;
    this.#idsOrDeferredLookup = content;
  }

  get length(): number {
    return this.#idsOrDeferredLookup.length;
  }

  /**
   * A list can be created with only its length, and look up its versions later. This runs that lookup, yielding
   * regularly. If it is not called, the first read does the whole lookup without yielding.
   */
  *materialize(): Steps<void> {
    if (!("lookUpVersions" in this.#idsOrDeferredLookup)) return;
    const found = yield* this.#idsOrDeferredLookup.lookUpVersions();
    assert(found.length === this.length, "a postponed range has the keys that were counted");
    this.#idsOrDeferredLookup = found.#idsOrDeferredLookup;
  }

  get #ids(): Readonly<VersionIds> {
    if ("lookUpVersions" in this.#idsOrDeferredLookup) runAllSteps(this.materialize());
    return this.#idsOrDeferredLookup as Readonly<VersionIds>;
  }

  at(position: number): KeyVersionWithValue {
    return this.#store.versionWithValue(this.#ids[position] as VersionId);
  }

  /** Returns a reusable view of the version at `position`. The next call overwrites it. */
  keyVersionViewAt(position: number): EncodableVersion {
    const view = (this.#reusedKeyVersionView ??= this.#store.newKeyVersionView());
    const ids = (this.#viewedIds ??= this.#ids);
    const start = position & -KEY_VERSIONS_PER_CPU_PREFETCH;
    if (start !== this.#prefetchStartPosition) {
      this.#prefetchStartPosition = start;
      if (ids.length > ALGORITHM_THRESHOLDS.cachedRows)
        view.prefetchIntoCpuCache(ids, start, Math.min(start + KEY_VERSIONS_PER_CPU_PREFETCH, ids.length));
    }
    return view.moveTo(ids[position] as VersionId);
  }

  /** Begins to load the values from `start` up to `end`, which is exclusive. */
  fetchValuesAhead(start: number, end: number): void {
    for (const id of this.#ids.slice(Math.max(0, start), end)) this.#store.fetchValueAhead(id);
  }

  /** Returns whether no value is longer than `byteLength`. */
  hasNoValueLongerThan(byteLength: number): boolean {
    for (const id of this.#ids) if (this.#store.numericField(id, "valueLength") > byteLength) return false;
    return true;
  }

  /** Throws DamagedValueError if the response would include a value that is known to be damaged. */
  throwIfDamaged(): void {
    if (this.includedFields === "all") for (const id of this.#ids) this.#store.throwIfDamaged(id);
  }

  slice(start: number, end: number): VersionList {
    return new VersionList(this.#store, this.#ids.slice(start, end), this.includedFields);
  }

  *[Symbol.iterator](): Generator<KeyVersionWithValue, void, undefined> {
    for (const id of this.#ids) yield this.#store.versionWithValue(id);
  }
}
