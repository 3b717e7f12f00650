import type { NodeContext } from "../node-parts.ts";

/** Enforces `transferBytesPerSecond` across all snapshots and old entries that a leader sends. */
export class CatchUpBandwidthLimiter {
  readonly #node: Pick<NodeContext, "clock" | "snapshots">;
  #nextSendAtMs = 0;

  constructor(node: Pick<NodeContext, "clock" | "snapshots">) {
    this.#node = node;
  }

  /** Reserves bandwidth for `bytes`. Returns how many milliseconds the caller must wait before sending. */
  reserveAndGetDelayMs(bytes: number): number {
    const { clock, snapshots } = this.#node;
    const nowMs = clock.nowMs();
    const startMs = Math.max(nowMs, this.#nextSendAtMs);
    this.#nextSendAtMs = startMs + bytes / (snapshots.transferBytesPerSecond / 1000);
    return startMs - nowMs;
  }
}
