import type { Revision } from "../kv/key-version.ts";
import type { StateReader } from "../kv/state-reader.ts";
import type { PinEvictionHandler, StoreReader } from "../kv/store/store-reader.ts";
import type { Clock, Timer } from "../../base/clock.ts";

const EXPIRY_CHECK_INTERVAL_MS = 60_000;

/**
 * A pin expires after this many consecutive checks find that its revision is compacted or that a snapshot has replaced
 * its store.
 */
const MAX_CHECKS_WITH_OBSOLETE_REVISION = 5;

/** Near a limit of the store, a reader counts as slow if it has made no progress for this long. */
const MAX_IDLE_MS_NEAR_LIMIT = 5000;

/**
 * Pins a revision while a client reads it. A slow client must not hold history or disk space forever. The pin therefore
 * expires about five minutes after its revision is compacted or a snapshot replaces the store. It is released sooner if
 * the store nears a limit and the reader makes no progress, or if the store reaches that limit
 * (node/maintenance/pin-limit.ts).
 */
export class ExpiringRevisionPin {
  readonly store: StoreReader;
  readonly #stateMachine: Pick<StateReader, "store">;
  readonly #clock: Pick<Clock, "nowMs" | "setTimer"> | null;
  #revision: Revision;
  #unpin: (() => void) | null;
  #expiryCheckTimer: Timer | null = null;
  #checksWithObsoleteRevision = 0;
  #lastProgressMs = 0;
  readonly #onEvict: PinEvictionHandler = (pressure) => {
    const idleMs = (this.#clock?.nowMs() ?? Infinity) - this.#lastProgressMs;
    if (pressure === "reached" || idleMs >= MAX_IDLE_MS_NEAR_LIMIT) this.release();
  };

  /** Pins `revision` in the current store of `machine`. If `clock` is null, the pin has no time limit. */
  constructor(
    machine: Pick<StateReader, "store">,
    clock: Pick<Clock, "nowMs" | "setTimer"> | null,
    revision: Revision,
  ) {
    this.store = machine.store;
    this.#stateMachine = machine;
    this.#clock = clock;
    this.#revision = revision;
    this.#unpin = this.store.pin(revision, this.#onEvict);
    this.recordProgress();
    this.#scheduleExpiryCheck();
  }

  /** Whether the pin has neither expired nor been released. */
  get isHeld(): boolean {
    return this.#unpin !== null;
  }

  /** Records that the reader has run a step or sent a chunk. */
  recordProgress(): void {
    this.#lastProgressMs = this.#clock?.nowMs() ?? 0;
  }

  /** Moves the pin forward, so that earlier revisions can be freed. */
  advanceTo(revision: Revision): void {
    const unpin = this.#unpin;
    if (unpin === null) return;
    this.#unpin = this.store.pin(revision, this.#onEvict);
    unpin();
    this.#revision = revision;
    this.recordProgress();
  }

  release(): void {
    this.#expiryCheckTimer?.cancel();
    this.#unpin?.();
    this.#unpin = null;
  }

  #scheduleExpiryCheck(): void {
    this.#expiryCheckTimer =
      this.#clock?.setTimer(EXPIRY_CHECK_INTERVAL_MS, () => this.#checkExpiry()) ?? null;
  }

  #checkExpiry(): void {
    const isOverdue =
      this.store !== this.#stateMachine.store || this.#revision < this.store.compactedRevision;
    this.#checksWithObsoleteRevision = isOverdue ? this.#checksWithObsoleteRevision + 1 : 0;
    if (this.#checksWithObsoleteRevision > MAX_CHECKS_WITH_OBSOLETE_REVISION) return this.release();
    this.#scheduleExpiryCheck();
  }
}
