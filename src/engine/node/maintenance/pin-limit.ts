/**
 * Evicts slow readers before the store reaches a limit (rule W8). Their pins keep compacted revisions from being freed.
 * An evicted watch is cancelled as compacted, and an evicted range or backup fails.
 */
import type { Pins, StoreLimitPressure } from "../../kv/store/pins.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/**
 * Slow readers are cancelled when the store uses this fraction of its quota, memory or disk. It is above the threshold
 * for automatic compaction, and below that of etcd's quota alert.
 */
const EVICT_AT_USED_FRACTION = 0.92;

/**
 * While a slow reader blocks a compaction, the store may use up this fraction of its remaining space before the reader
 * is cancelled. Without this allowance, a nearly full store could not finish sending large responses.
 */
const PINNED_FREE_SPACE_FRACTION = 1 / 4;

/**
 * How much a full history may grow while a slow reader blocks its compaction, as a fraction of the history limit. A
 * single revision can exceed the limit, and watches need time to send it.
 */
const PINNED_GROWTH_FRACTION = 1 / 8;

/**
 * The delay before eviction is tried again after it found no reader to cancel, for example because the only slow reader
 * is an active backup. Attempts are spaced out because each one scans all readers.
 */
const EVICTION_RETRY_MS = 100;

/** How long a write waits for compacted versions to be freed. This is less than the client's timeout of 7 s. */
const MAX_WAIT_MS = 4000;

type PinLimitContext = Pick<NodeContext, "machine" | "history" | "diskSpace" | "clock" | "wake" | "onEvent">;

interface HistorySize {
  readonly length: number;
  readonly byteLength: number;
}

export class PinLimit {
  readonly #node: PinLimitContext;
  /** The pins of stores that a snapshot has replaced. */
  #replacedStorePins: Pins[] = [];
  /**
   * The store's size at the moment when slow readers began to keep compacted versions from being freed. Null while no
   * reader does so.
   */
  #sizeWhenPinned: (HistorySize & { readonly usedShare: number }) | null = null;
  #freeCompactedWaiter: { readonly freed: PromiseWithResolvers<void>; readonly timer: Timer } | null = null;
  #nextEvictionMs = 0;

  constructor(node: PinLimitContext) {
    this.#node = node;
  }

  /** Called before a snapshot replaces the store, so that slow readers of the old store can still be evicted. */
  trackReplacedStore(): void {
    this.#replacedStorePins.push(this.#node.machine.store.segments.pins);
  }

  /** Frees all compacted versions, evicting readers that still use them. Resolves when that is done, or after MAX_WAIT_MS. */
  freeCompacted(): Promise<void> {
    const { machine, clock, wake } = this.#node;
    if (!machine.store.reclaimer.hasVersionsToFree) return Promise.resolve();
    this.#freeCompactedWaiter ??= {
      freed: Promise.withResolvers(),
      timer: clock.setTimer(MAX_WAIT_MS, () => this.stop()),
    };
    this.#nextEvictionMs = 0;
    wake();
    return this.#freeCompactedWaiter.freed.promise;
  }

  /** Resolves all pending calls of `freeCompacted`. */
  stop(): void {
    this.#freeCompactedWaiter?.timer.cancel();
    this.#freeCompactedWaiter?.freed.resolve();
    this.#freeCompactedWaiter = null;
  }

  /** Evicts slow readers if the store is near a limit. Called after each step of store maintenance. */
  update(): void {
    const { machine, history: limits, clock, wake, onEvent } = this.#node;
    const { reclaimer, compactedRevision, history, segments } = machine.store;
    if (!reclaimer.hasVersionsToFree) this.stop();
    const isPinned = reclaimer.hasVersionsToFree && segments.pins.oldestRevision < compactedRevision;
    if (!isPinned) this.#sizeWhenPinned = null;
    else
      this.#sizeWhenPinned ??= {
        length: history.length,
        byteLength: history.byteLength,
        usedShare: limits.usedShare ?? 0,
      };
    if (this.#replacedStorePins.length > 0)
      this.#replacedStorePins = this.#replacedStorePins.filter(({ size }) => size > 0);
    if (!isPinned && this.#replacedStorePins.length === 0) return;
    const pressure = this.#storagePressure();
    if (pressure === null || clock.nowMs() < this.#nextEvictionMs) return;
    let readers = segments.pins.evictBefore(compactedRevision, pressure);
    for (const pins of this.#replacedStorePins) readers += pins.evictBefore(Infinity, pressure);
    if (readers === 0) {
      this.#nextEvictionMs = clock.nowMs() + EVICTION_RETRY_MS;
      return;
    }
    onEvent({ kind: "slowClientsDropped", readers, compactedRevision });
    wake();
  }

  #storagePressure(): StoreLimitPressure | null {
    const { machine, history: limits, diskSpace } = this.#node;
    const { usedShare = 0 } = limits;
    if (usedShare >= 1 || diskSpace.isFull || this.#freeCompactedWaiter !== null) return "reached";
    const { history } = machine.store;
    const before = this.#sizeWhenPinned ?? history;
    const isBeyond = (size: keyof HistorySize, limit: number): boolean =>
      history[size] > Math.max(limit, before[size] + PINNED_GROWTH_FRACTION * limit);
    const shareBefore = this.#sizeWhenPinned?.usedShare ?? 0;
    const nearShare = Math.max(
      EVICT_AT_USED_FRACTION,
      shareBefore + PINNED_FREE_SPACE_FRACTION * (1 - shareBefore),
    );
    const isNear =
      usedShare >= nearShare || isBeyond("length", limits.revisions) || isBeyond("byteLength", limits.bytes);
    return isNear ? "near" : null;
  }
}
