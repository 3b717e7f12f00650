import type { KeyVersion, LiveVersion, Revision } from "../key-version.ts";
import type { Lease } from "../leases.ts";
import { ALL_KEYS, type RevisionStore } from "./revision-store.ts";
import type { SegmentInfo, ValueSegment } from "./value-segment.ts";

/** A segment as it was at one moment. */
export interface FrozenSegment {
  readonly segment: ValueSegment;
  readonly info: SegmentInfo;
}

/** The content of a store at one moment, to be read while it changes. Freezing takes no longer for many keys. */
export class FrozenStore {
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly historyStart: Revision;
  /** The number of keys. */
  readonly size: number;
  /** The oldest first. */
  readonly leases: readonly Pick<Lease, "id" | "ttlSeconds" | "grantIndex">[];
  /** `remainingSeconds` of each of `leases`, which changes in place. */
  readonly remainingSeconds: readonly (number | null)[];
  /** Only if they were asked for. */
  readonly segments: readonly FrozenSegment[] | null;
  /** Ends the reading. Can be called twice. */
  readonly release: () => void;
  readonly #store: RevisionStore;

  /** `needs`: what will be read. For "segments", no transaction may be running. */
  constructor(store: RevisionStore, needs: "keys" | "history" | "segments") {
    this.#store = store;
    this.revision = store.revision;
    this.compactedRevision = store.compactedRevision;
    this.historyStart = store.historyStart;
    this.size = store.size;
    const leases = [...store.leases.all()];
    this.leases = leases;
    this.remainingSeconds = leases.map((lease) => lease.remainingSeconds);
    this.segments =
      needs === "segments"
        ? store.segments.all().map((segment) => ({ segment, info: segment.info() }))
        : null;
    this.release = store.pin(
      { keys: store.revision, history: store.compactedRevision, segments: Infinity }[needs],
    );
  }

  /** Returns the versions of the keys, in order; null for a key that has none. */
  versions(revision: Revision = this.revision): Iterable<LiveVersion | null> {
    return this.#store.versionsAt(ALL_KEYS, revision);
  }

  /** Returns all changes from the compacted revision on. */
  changes(): Iterable<KeyVersion> {
    return this.#store.history.between(this.compactedRevision, this.revision);
  }

  /** Returns what a change has replaced. For the compacted revision only its own versions, whether the others are freed yet or not. */
  formerOf(change: KeyVersion): KeyVersion | null {
    const former = this.#store.history.formerOf(change);
    const isKept = change.modRevision > this.compactedRevision || former?.modRevision === change.modRevision;
    return isKept ? former : null;
  }
}
