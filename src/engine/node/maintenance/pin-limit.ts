/**
 * Evicts slow readers before the store reaches a limit (rule W8). Their pins keep compacted revisions from being freed.
 * An evicted watch is cancelled as compacted, and an evicted range or backup fails.
 */
import type { Pins, StoreLimitPressure } from "../../kv/store/pins.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/**
 * Slow readers are cancelled when the store uses this fraction of its quota, memory or disk. Automatic compaction
 * starts at a lower fraction, and etcd's quota alert fires only at a higher one.
 */
const EVICT_AT_USED_FRACTION = 0.92;

/**
 * While a slow reader blocks a compaction, the store may use up this fraction of its remaining space before the reader
 * is cancelled. Without this allowance, a nearly full store could not finish sending large responses.
 */
const PINNABLE_FREE_SPACE_FRACTION = 1 / 4;

/**
 * How much further the history may grow while a slow reader blocks its compaction, as a fraction of the history limit.
 * The reader is not cancelled as soon as the limit is reached, because a single revision can exceed the limit, and
 * watches need time to send that revision.
 */
const PINNED_HISTORY_GROWTH_FRACTION = 1 / 8;

/**
 * The delay before eviction is tried again after it found no reader to cancel, for example because the only slow reader
 * is an active backup. Attempts are spaced out because each one scans all readers.
 */
const EVICTION_RETRY_MS = 100;

/** How long a write waits for compacted versions to be freed. This is less than the client's timeout of 7 s. */
const VERSION_FREEING_TIMEOUT_MS = 4000;

type SlowReaderEvictorContext = Pick<
  NodeContext,
  "machine" | "history" | "diskSpace" | "clock" | "wake" | "onEvent"
>;

interface HistorySize {
  readonly length: number;
  readonly retainedBytes: number;
}

export class SlowReaderEvictor {
  readonly #node: SlowReaderEvictorContext;
  /** The pins of stores that a snapshot has replaced. */
  #replacedStorePins: Pins[] = [];
  /**
   * The size of the history, and how full the store was, when a slow reader first prevented compacted versions from
   * being freed. Null while no reader prevents that.
   */
  #historySizeAtPinStart: (HistorySize & { readonly usedShare: number }) | null = null;
  #versionsFreedWaiter: { readonly freed: PromiseWithResolvers<void>; readonly timer: Timer } | null = null;
  #nextEvictionAtMs = 0;

  constructor(node: SlowReaderEvictorContext) {
    this.#node = node;
  }

  /** Called before a snapshot replaces the store, so that slow readers of the old store can still be evicted. */
  trackReplacedStore(): void {
    this.#replacedStorePins.push(this.#node.machine.store.segments.pins);
  }

  /** Frees all compacted versions, evicting readers that still use them. Resolves when that is done, or after VERSION_FREEING_TIMEOUT_MS. */
  freeCompactedVersions(): Promise<void> {
    const { machine, clock, wake } = this.#node;
    if (!machine.store.reclaimer.hasVersionsToFree) return Promise.resolve();
    this.#versionsFreedWaiter ??= {
      freed: Promise.withResolvers(),
      timer: clock.setTimer(VERSION_FREEING_TIMEOUT_MS, () => this.stop()),
    };
    this.#nextEvictionAtMs = 0;
    wake();
    return this.#versionsFreedWaiter.freed.promise;
  }

  /** Resolves all pending calls of `freeCompactedVersions`. */
  stop(): void {
    this.#versionsFreedWaiter?.timer.cancel();
    this.#versionsFreedWaiter?.freed.resolve();
    this.#versionsFreedWaiter = null;
  }

  /** Evicts slow readers if the store is near a limit. Called after each step of store maintenance. */
  evictIfNearLimit(): void {
    const { machine, history: limits, clock, wake, onEvent } = this.#node;
    const { reclaimer, compactedRevision, history, segments } = machine.store;
    if (!reclaimer.hasVersionsToFree) this.stop();
    const isPinned = reclaimer.hasVersionsToFree && segments.pins.oldestRevision < compactedRevision;
    if (!isPinned) this.#historySizeAtPinStart = null;
    else
      this.#historySizeAtPinStart ??= {
        length: history.length,
        retainedBytes: history.retainedBytes,
        usedShare: limits.usedShare ?? 0,
      };
    if (this.#replacedStorePins.length > 0)
      this.#replacedStorePins = this.#replacedStorePins.filter(({ size }) => size > 0);
    if (!isPinned && this.#replacedStorePins.length === 0) return;
    const pressure = this.#storagePressure();
    if (pressure === null || clock.nowMs() < this.#nextEvictionAtMs) return;
    let readers = segments.pins.evictBefore(compactedRevision, pressure);
    for (const pins of this.#replacedStorePins) readers += pins.evictBefore(Infinity, pressure);
    if (readers === 0) {
      this.#nextEvictionAtMs = clock.nowMs() + EVICTION_RETRY_MS;
      return;
    }
    onEvent({ kind: "slowClientsDropped", readers, compactedRevision });
    wake();
  }

  #storagePressure(): StoreLimitPressure | null {
    const { machine, history: limits, diskSpace } = this.#node;
    const { usedShare = 0 } = limits;
    if (usedShare >= 1 || diskSpace.isFull || this.#versionsFreedWaiter !== null) return "reached";
    const { history } = machine.store;
    const before = this.#historySizeAtPinStart ?? history;
    const isBeyond = (size: keyof HistorySize, limit: number): boolean =>
      history[size] > Math.max(limit, before[size] + PINNED_HISTORY_GROWTH_FRACTION * limit);
    const shareBefore = this.#historySizeAtPinStart?.usedShare ?? 0;
    const nearShare = Math.max(
      EVICT_AT_USED_FRACTION,
      shareBefore + PINNABLE_FREE_SPACE_FRACTION * (1 - shareBefore),
    );
    const isNear =
      usedShare >= nearShare ||
      isBeyond("length", limits.revisions) ||
      isBeyond("retainedBytes", limits.bytes);
    return isNear ? "near" : null;
  }
}
