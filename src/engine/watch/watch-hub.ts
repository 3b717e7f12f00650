/**
 * Delivers changes to watches. A watch is in one of two states, which etcd calls synced and unsynced:
 *
 * - "inStep": it has every change up to the hub's revision. When a key changes, the hub notifies that key's watches.
 * - "behind": it began in the past, or its client is slow. It reads the history at its own speed until it is synced.
 *
 * So a change costs nothing for unrelated watches, and a slow client needs no buffer. Delivering many changes takes
 * several turns, during which a pin protects the undelivered changes from compaction.
 *
 * Example: at revision 100, a watch starts from 90. It reads 90 to 100 from the history, and the hub then pushes 101.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { KeyRange } from "../kv/key-range.ts";
import type { Revision } from "../kv/key-version.ts";
import type { StateReader } from "../kv/state-reader.ts";
import { WorkBudget, type Steps } from "../kv/steps.ts";
import type { StoreReader } from "../kv/store/store-reader.ts";
import type { Clock } from "../../base/clock.ts";
import { ChangeList } from "./change-list.ts";
import { ExpiringRevisionPin } from "./client-pin.ts";
import { RangeIndex } from "./range-index.ts";

const MAX_EVENT_BATCH_BYTES = 512 * 1024;

/** In the `WorkBudget`, notifying one watch costs as much as processing this many keys. */
const WORK_UNITS_PER_NOTIFICATION = 16;

export interface WatchSubscriber {
  readonly range: KeyRange;
  /**
   * Delivers whole revisions up to `revision` to a synced watch. The list is shared with other watches, so it may
   * include changes from before this watch was added. After a snapshot is installed, it may also repeat delivered
   * changes.
   */
  onChanges(changes: ChangeList, revision: Revision): void;
  /** Called when the watch may have missed changes. It is no longer synced, and must catch up from the history. */
  onFellBehind(): void;
}

/** Runs tasks in later turns. */
export interface WatchScheduler {
  readonly clock: Pick<Clock, "nowMs" | "setTimer">;
  add(task: { run(): void }, owner: object): void;
}

/** The watches on one key range. */
type SameRangeWatches = Set<WatchSubscriber>;

/** A delivery in progress, and the store whose changes it reads. */
interface EventDeliveryInProgress {
  readonly store: StoreReader;
  readonly steps: Steps<void>;
}

export class WatchHub {
  readonly maxBatchBytes: number;
  /** Counters for metrics. */
  readonly metricCounts = { streams: 0, watches: 0, inStep: 0, events: 0, pendingEvents: 0 };
  /**
   * Called when a standby's store is replaced by a full copy of its source cluster. The listeners must cancel their
   * watches, because the new revisions may not continue those that the clients have seen.
   */
  readonly standbyStoreReplacedListeners = new Set<() => void>();
  #lastSeenStandbyFullCopyCount: number;
  readonly #stateMachine: StateReader;
  readonly #scheduler: WatchScheduler | null;
  readonly #syncedWatchesByRange = new RangeIndex<SameRangeWatches>();
  /** All changes up to this revision have been delivered. */
  #deliveredRevision: Revision;
  #deliveryInProgress: EventDeliveryInProgress | null = null;
  readonly #deliveryWaiters: (readonly [revision: Revision, action: () => void])[] = [];

  /**
   * `maxSliceBytes` limits the size of one batch of events, though a revision is never split. If `turns` is null,
   * events are delivered synchronously.
   */
  constructor(
    machine: StateReader,
    maxSliceBytes = MAX_EVENT_BATCH_BYTES,
    turns: WatchScheduler | null = null,
  ) {
    this.#stateMachine = machine;
    this.#scheduler = turns;
    this.maxBatchBytes = maxSliceBytes;
    this.#deliveredRevision = machine.revision;
    this.#lastSeenStandbyFullCopyCount = machine.clusterInfo.standby?.loads ?? 0;
    declarePendingWork(
      "watch streams",
      () => this.metricCounts.streams + this.standbyStoreReplacedListeners.size,
    );
    declarePendingWork("watches", () => this.metricCounts.watches + this.metricCounts.inStep);
    declarePendingWork("unsent events", () => this.metricCounts.pendingEvents);
    declarePendingWork("actions that wait for a delivery of events", () => this.#deliveryWaiters.length);
  }

  /** Registers a watch as synced. It must already have received every change in the store. */
  add(watch: WatchSubscriber): void {
    const same = this.#syncedWatchesByRange.get(watch.range);
    if (same?.has(watch) !== true) this.metricCounts.inStep += 1;
    if (same === null) this.#syncedWatchesByRange.add(watch.range, new Set([watch]));
    else same.add(watch);
  }

  remove(watch: WatchSubscriber): void {
    const same = this.#syncedWatchesByRange.get(watch.range);
    if (same?.delete(watch) === true) this.metricCounts.inStep -= 1;
    if (same?.size === 0) this.#syncedWatchesByRange.delete(watch.range);
  }

  get store(): StoreReader {
    return this.#stateMachine.store;
  }

  /** The last revision delivered to all synced watches. */
  get deliveredRevision(): Revision {
    return this.#deliveredRevision;
  }

  /**
   * Pins the changes at or after revision `first` while a client reads them. The pin also covers the previous version
   * of each changed key, except for the changes of `compacted`, a revision that the client reads without them. A pin
   * below that revision would be evicted, and taken again by the restarted watch, in an endless loop.
   */
  pinChanges(first: Revision, compacted: Revision = 0): ExpiringRevisionPin {
    const revision = Math.max(first - 1, compacted);
    return new ExpiringRevisionPin(this.#stateMachine, this.#scheduler?.clock ?? null, revision);
  }

  /** Calls `action` once the store's current revision has been delivered. Does not wait for watches that are "behind". */
  whenCurrentRevisionDelivered(action: () => void): void {
    if (this.#deliveredRevision >= this.store.revision) action();
    else this.#deliveryWaiters.push([this.store.revision, action]);
  }

  /** Starts delivering new changes. Called after each turn that applied entries, and before a compaction. */
  onEntriesApplied(): void {
    const { store } = this;
    const loads = this.#stateMachine.clusterInfo.standby?.loads ?? 0;
    if (loads !== this.#lastSeenStandbyFullCopyCount) this.#resetAfterStandbyFullCopy(loads);
    if (this.#deliveryInProgress !== null || store.revision === this.#deliveredRevision) return;
    if (this.#syncedWatchesByRange.isEmpty) return this.#markDelivered(store.revision);
    this.#deliveryInProgress = { store, steps: this.#deliverNewEvents(store) };
    this.#continueDelivery();
  }

  #resetAfterStandbyFullCopy(loads: number): void {
    this.#lastSeenStandbyFullCopyCount = loads;
    this.#deliveryInProgress?.steps.return();
    this.#deliveryInProgress = null;
    for (const endWatches of this.standbyStoreReplacedListeners) endWatches();
    this.#deliveredRevision = this.store.revision;
    for (const [, action] of this.#deliveryWaiters.splice(0)) action();
  }

  #continueDelivery(): void {
    while (this.#deliveryInProgress !== null) {
      if (this.#deliveryInProgress.store !== this.store) {
        this.#deliveryInProgress.steps.return();
        this.#deliveryInProgress = null;
        return this.onEntriesApplied();
      }
      if (this.#deliveryInProgress.steps.next().done === true) this.#deliveryInProgress = null;
      else if (this.#scheduler !== null)
        return this.#scheduler.add({ run: () => this.#continueDelivery() }, this);
    }
  }

  *#deliverNewEvents(store: StoreReader): Steps<void> {
    const pace = new WorkBudget(store.maxKeysPerStep);
    // After a snapshot from the leader, the next undelivered changes may already be compacted.
    const hasGap = this.#deliveredRevision + 1 < store.compactedRevision;
    let unpin = store.pin(this.#deliveredRevision);
    try {
      if (hasGap) yield* this.#markAllWatchesUnsynced(store.revision, pace);
      while (this.#deliveredRevision < store.revision) {
        const changesByWatches = new Map<SameRangeWatches, ChangeList>();
        const revision = yield* this.#matchChangesToWatches(store, changesByWatches, pace);
        for (const [watches, changes] of changesByWatches) {
          // Iterate over a copy, because a Set would yield a watch again if it is removed and re-added meanwhile.
          for (const watch of Array.from(watches)) {
            if (watches.has(watch)) watch.onChanges(changes, revision);
            if (pace.chargeAndCheckExhausted(WORK_UNITS_PER_NOTIFICATION)) yield;
          }
          if (pace.chargeAndCheckExhausted(changes.length)) yield;
        }
        unpin();
        unpin = store.pin(revision);
        this.#markDelivered(revision);
      }
    } finally {
      unpin();
    }
  }

  /**
   * Matches the next batch of undelivered changes to their watches. A batch has whole revisions only. Returns its last
   * revision.
   */
  *#matchChangesToWatches(
    store: StoreReader,
    changesByWatches: Map<SameRangeWatches, ChangeList>,
    pace: WorkBudget,
  ): Steps<Revision> {
    const { history, revision } = store;
    let change = history.firstChangeSince(this.#deliveredRevision + 1);
    let [bytes, last, matches] = [0, 0, 0];
    const found = (watches: SameRangeWatches): void => {
      let changes = changesByWatches.get(watches);
      if (changes === undefined) changesByWatches.set(watches, (changes = new ChangeList(store)));
      changes.add(change);
      matches += 1;
    };
    for (; change < history.end; change++) {
      const modRevision = history.revisionOf(change);
      if (modRevision > revision) break;
      if (bytes > this.maxBatchBytes && modRevision !== last) return last;
      last = modRevision;
      const id = history.versionIdOf(change);
      const key = store.keyOf(id);
      matches = 0;
      this.#syncedWatchesByRange.forEachContaining(key, found);
      if (matches > 0) bytes += key.length + store.numericField(id, "valueLength");
      if (pace.chargeAndCheckExhausted(1 + matches / 4)) yield;
    }
    return revision;
  }

  *#markAllWatchesUnsynced(revision: Revision, pace: WorkBudget): Steps<void> {
    for (const watches of this.#syncedWatchesByRange.values()) {
      for (const watch of Array.from(watches)) {
        if (!watches.has(watch)) continue;
        this.remove(watch);
        watch.onFellBehind();
        if (pace.chargeAndCheckExhausted(WORK_UNITS_PER_NOTIFICATION)) yield;
      }
    }
    this.#markDelivered(revision);
  }

  #markDelivered(revision: Revision): void {
    this.#deliveredRevision = revision;
    while ((this.#deliveryWaiters[0]?.[0] ?? Infinity) <= revision) this.#deliveryWaiters.shift()?.[1]();
  }
}
