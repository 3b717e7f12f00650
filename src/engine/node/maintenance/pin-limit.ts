/**
 * Evicts slow readers before the store reaches a limit (rule W8). Their pins keep compacted revisions from being freed.
 * An evicted watch is cancelled as compacted, and an evicted range or backup fails.
 */
import type { Pins, Pressure } from "../../kv/store/pins.ts";
import type { Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/**
 * Slow readers are cancelled when the store uses this fraction of its quota, memory or disk. It is above the threshold
 * for automatic compaction, and below that of etcd's quota alert.
 */
const EVICT_AT_USED_FRACTION = 0.92;

/**
 * A slow reader that blocks a compaction is cancelled only after the store has used this fraction of the space that was
 * left when the blocking began. So a nearly full store can still serve large responses.
 */
const FREE_SPACE_SHARE = 1 / 4;

/**
 * How much a full history may grow while a slow reader blocks its compaction, as a fraction of the history limit. A
 * single revision can exceed the limit, and watches need time to send it.
 */
const GROWTH_SHARE = 1 / 8;

/**
 * The retry delay after no slow reader could be evicted, as when the reader is an active backup. Each attempt scans all
 * readers.
 */
const EVICTION_RETRY_MS = 100;

/** How long a write waits for compacted versions to be freed. A client waits 7 s in all. */
const MAX_WAIT_MS = 4000;

type Parts = Pick<NodeContext, "machine" | "history" | "diskSpace" | "clock" | "wake" | "onEvent">;

interface HistorySize {
  readonly length: number;
  readonly byteLength: number;
}

export class PinLimit {
  readonly #node: Parts;
  /** The pins of stores that a snapshot has replaced. */
  #retired: Pins[] = [];
  /** The store's size when pins began to block the freeing of compacted versions, or null if none do. */
  #sizeWhenPinned: (HistorySize & { readonly usedShare: number }) | null = null;
  #waiting: { readonly freed: PromiseWithResolvers<void>; readonly timer: Timer } | null = null;
  #nextEvictionMs = 0;

  constructor(node: Parts) {
    this.#node = node;
  }

  /** Called before a snapshot replaces the store, so that slow readers of the old store can still be evicted. */
  retire(): void {
    this.#retired.push(this.#node.machine.store.segments.pins);
  }

  /** Frees all compacted versions, evicting readers that still use them. Resolves when that is done, or after MAX_WAIT_MS. */
  freeCompacted(): Promise<void> {
    const { machine, clock, wake } = this.#node;
    if (!machine.store.reclaimer.isFreeing) return Promise.resolve();
    this.#waiting ??= {
      freed: Promise.withResolvers(),
      timer: clock.setTimer(MAX_WAIT_MS, () => this.stop()),
    };
    this.#nextEvictionMs = 0;
    wake();
    return this.#waiting.freed.promise;
  }

  /** Ends the waits of `freeCompacted`. */
  stop(): void {
    this.#waiting?.timer.cancel();
    this.#waiting?.freed.resolve();
    this.#waiting = null;
  }

  /** Evicts slow readers if the store is near a limit. Called after each step of store maintenance. */
  update(): void {
    const { machine, history: limits, clock, wake, onEvent } = this.#node;
    const { reclaimer, compactedRevision, history, segments } = machine.store;
    if (!reclaimer.isFreeing) this.stop();
    const isPinned = reclaimer.isFreeing && segments.pins.revision < compactedRevision;
    if (!isPinned) this.#sizeWhenPinned = null;
    else
      this.#sizeWhenPinned ??= {
        length: history.length,
        byteLength: history.byteLength,
        usedShare: limits.usedShare ?? 0,
      };
    if (this.#retired.length > 0) this.#retired = this.#retired.filter(({ size }) => size > 0);
    if (!isPinned && this.#retired.length === 0) return;
    const pressure = this.#pressure();
    if (pressure === null || clock.nowMs() < this.#nextEvictionMs) return;
    let readers = segments.pins.evictBefore(compactedRevision, pressure);
    for (const pins of this.#retired) readers += pins.evictBefore(Infinity, pressure);
    if (readers === 0) {
      this.#nextEvictionMs = clock.nowMs() + EVICTION_RETRY_MS;
      return;
    }
    onEvent({ kind: "slowClientsDropped", readers, compactedRevision });
    wake();
  }

  #pressure(): Pressure | null {
    const { machine, history: limits, diskSpace } = this.#node;
    const { usedShare = 0 } = limits;
    if (usedShare >= 1 || diskSpace.isFull || this.#waiting !== null) return "reached";
    const { history } = machine.store;
    const before = this.#sizeWhenPinned ?? history;
    const isBeyond = (size: keyof HistorySize, limit: number): boolean =>
      history[size] > Math.max(limit, before[size] + GROWTH_SHARE * limit);
    const shareBefore = this.#sizeWhenPinned?.usedShare ?? 0;
    const nearShare = Math.max(EVICT_AT_USED_FRACTION, shareBefore + FREE_SPACE_SHARE * (1 - shareBefore));
    const isNear =
      usedShare >= nearShare || isBeyond("length", limits.revisions) || isBeyond("byteLength", limits.bytes);
    return isNear ? "near" : null;
  }
}
