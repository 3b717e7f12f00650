/**
 * Evicts slow readers before the store reaches a limit (rule W8). Their pins keep compacted revisions from being freed.
 * Near a limit, only readers that make no progress give way. At the limit, all do. An evicted range or backup fails. An
 * evicted watch restarts from the history, or is cancelled as compacted.
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import type { Pins, StoreSizeLimitPressure } from "../../kv/store/pins.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/**
 * Slow readers keep compacted versions from being freed, so they are evicted when the store uses this fraction of its
 * quota, memory or disk. The fraction is above the one that triggers automatic compaction, and below the one at which
 * etcd's Prometheus alert for the quota fires.
 */
const STORE_FULLNESS_TO_EVICT_READERS = 0.92;

/**
 * The store may already be nearly full when a reader begins to block a compaction. Evicting the reader at once would
 * leave no time to send a large response. So the store may first grow by this fraction of its free space, for example
 * from 96% to 97% full.
 */
const FREE_SPACE_SHARE_FOR_SLOW_READERS = 1 / 4;

/**
 * A large deletion can itself take the store over its limit, because each tombstone needs memory. Its answer and its
 * events must still be sent. So readers that make progress stay until the store has grown by this fraction of the limit.
 */
const EXTRA_STORE_SHARE_FOR_ACTIVE_READERS = 1 / 16;

/**
 * Once a slow reader blocks a compaction, the history may grow by this fraction of its limit before the reader is
 * evicted. A single large revision can take the history over the limit, and watches need time to send that revision.
 */
const EXTRA_HISTORY_SHARE_FOR_SLOW_READERS = 1 / 8;

/**
 * The pause after a search finds no reader to evict, for example because the only slow reader is an active backup.
 * Searches are spaced out because each one scans all readers.
 */
const READER_EVICTION_RETRY_MS = 100;

/** How long a write waits for compacted versions to be freed. This is less than the 7 s after which a request times out. */
const MAX_WAIT_FOR_FREED_SPACE_MS = 4000;

type SlowReaderEvictorContext = Pick<
  NodeContext,
  "machine" | "history" | "diskSpace" | "clock" | "wake" | "onEvent"
>;

interface ChangeHistorySize {
  readonly length: number;
  readonly retainedBytes: number;
}

export class SlowReaderEvictor {
  readonly #node: SlowReaderEvictorContext;
  /** The pins of stores that a snapshot has replaced. */
  #pinsOfStoresReplacedBySnapshot: Pins[] = [];
  /**
   * The size of the history, and how full the store was, when a slow reader first prevented compacted versions from
   * being freed. Null while no reader prevents that.
   */
  #historySizeWhenFirstBlocked: (ChangeHistorySize & { readonly usedShare: number }) | null = null;
  #pendingRequestToFreeVersions: {
    readonly freed: PromiseWithResolvers<void>;
    readonly timer: Timer;
  } | null = null;
  #nextEvictionAtMs = 0;

  constructor(node: SlowReaderEvictorContext) {
    this.#node = node;
    declarePendingWork("pinned revisions", () => node.machine.store.segments.pins.size);
  }

  /** Called before a snapshot replaces the store, so that slow readers of the old store can still be evicted. */
  trackReplacedStore(): void {
    this.#pinsOfStoresReplacedBySnapshot.push(this.#node.machine.store.segments.pins);
  }

  /** Frees all compacted versions, evicting readers that still use them. Resolves when that is done, or after MAX_WAIT_FOR_FREED_SPACE_MS. */
  freeCompactedVersions(): Promise<void> {
    const { machine, clock, wake } = this.#node;
    if (!machine.store.spaceReclaimer.hasVersionsToFree) return Promise.resolve();
    this.#pendingRequestToFreeVersions ??= {
      freed: Promise.withResolvers(),
      timer: clock.setTimer(MAX_WAIT_FOR_FREED_SPACE_MS, () => this.stop()),
    };
    this.#nextEvictionAtMs = 0;
    wake();
    return this.#pendingRequestToFreeVersions.freed.promise;
  }

  /** Resolves all pending calls of `freeCompactedVersions`. */
  stop(): void {
    this.#pendingRequestToFreeVersions?.timer.cancel();
    this.#pendingRequestToFreeVersions?.freed.resolve();
    this.#pendingRequestToFreeVersions = null;
  }

  /** Evicts slow readers if the store is near a limit. Called after each step of store maintenance. */
  evictReadersIfNearSpaceLimit(): void {
    const { machine, history: limits, clock, wake, onEvent } = this.#node;
    const { spaceReclaimer, compactedRevision, history, segments } = machine.store;
    if (!spaceReclaimer.hasVersionsToFree) this.stop();
    const isPinned = spaceReclaimer.hasVersionsToFree && segments.pins.oldestRevision < compactedRevision;
    if (!isPinned) this.#historySizeWhenFirstBlocked = null;
    else
      this.#historySizeWhenFirstBlocked ??= {
        length: history.length,
        retainedBytes: history.retainedBytes,
        usedShare: limits.usedShare ?? 0,
      };
    if (this.#pinsOfStoresReplacedBySnapshot.length > 0)
      this.#pinsOfStoresReplacedBySnapshot = this.#pinsOfStoresReplacedBySnapshot.filter(
        ({ size }) => size > 0,
      );
    if (!isPinned && this.#pinsOfStoresReplacedBySnapshot.length === 0) return;
    const pressure = this.#storagePressure();
    if (pressure === null || clock.nowMs() < this.#nextEvictionAtMs) return;
    let readers = segments.pins.evictBefore(compactedRevision, pressure);
    for (const pins of this.#pinsOfStoresReplacedBySnapshot) readers += pins.evictBefore(Infinity, pressure);
    if (readers === 0) {
      this.#nextEvictionAtMs = clock.nowMs() + READER_EVICTION_RETRY_MS;
      return;
    }
    onEvent({ kind: "slowClientsDropped", readers, compactedRevision });
    wake();
  }

  #storagePressure(): StoreSizeLimitPressure | null {
    const { machine, history: limits, diskSpace } = this.#node;
    const { usedShare = 0 } = limits;
    const shareBefore = this.#historySizeWhenFirstBlocked?.usedShare ?? 0;
    const isOverfull = usedShare >= Math.max(1, shareBefore + EXTRA_STORE_SHARE_FOR_ACTIVE_READERS);
    if (isOverfull || diskSpace.isFull || this.#pendingRequestToFreeVersions !== null) return "reached";
    const { history } = machine.store;
    const before = this.#historySizeWhenFirstBlocked ?? history;
    const isBeyond = (size: keyof ChangeHistorySize, limit: number): boolean =>
      history[size] > Math.max(limit, before[size] + EXTRA_HISTORY_SHARE_FOR_SLOW_READERS * limit);
    const nearShare = Math.max(
      STORE_FULLNESS_TO_EVICT_READERS,
      shareBefore + FREE_SPACE_SHARE_FOR_SLOW_READERS * (1 - shareBefore),
    );
    const isNear =
      usedShare >= nearShare ||
      isBeyond("length", limits.revisions) ||
      isBeyond("retainedBytes", limits.bytes);
    return isNear ? "near" : null;
  }
}
