/**
 * Chooses the timestamp that a leader puts into entries (rule H5). A single wrong timestamp makes it ambiguous which
 * revision was current around that time, so the leader does not rely on its own clock alone. Members report their wall
 * clocks in votes and replies, and a leader whose clock is far from the voters' median uses the median. With an even
 * number of clocks, the median is the earlier of the middle two.
 *
 * Example: the leader's clock shows 13:00:00, and its followers' 12:00:00 and 12:00:01. Entries get 12:00:01.
 */
import type { MemberId } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { Clock } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/**
 * If the leader's wall clock is further than this from the median of the voters' clocks, new entries get the median as
 * their timestamp. The margin allows for delayed replies, which make a follower's clock seem behind.
 */
const MAX_CLOCK_SKEW_MS = 2000;
/** Changes of a peer's clock offset below this are ignored as noise. */
const CLOCK_JITTER_TOLERANCE_MS = 10;

type WallClockDependencies = Pick<NodeContext, "nowEpochMs" | "onEvent"> & {
  readonly clock: Pick<Clock, "nowMs">;
  readonly raft: { status(): Pick<RaftStatus, "configuration"> };
};

export class ClusterWallClock {
  readonly #dependencies: WallClockDependencies;
  /** The offset of each peer's wall clock from this member's monotonic clock. */
  readonly #peerClockOffsetsMs = new Map<MemberId, number>();
  /**
   * The two middle clock offsets among the other voters. Clamping this member's clock between them gives the median of
   * all voters' clocks. For example, with peers at 10 and 20, a local clock of 15 gives 15, and one of 99 gives 20.
   */
  #lowerMedianPeerClockOffsetMs = -Infinity;
  #upperMedianPeerClockOffsetMs = Infinity;
  /** The configuration for which the two median offsets were last computed. */
  #configuration: RaftStatus["configuration"] = [];
  #usesMedianOfMemberClocks = false;

  constructor(node: WallClockDependencies) {
    this.#dependencies = node;
  }

  /**
   * Returns the timestamp for a new entry, in whole milliseconds since the epoch and at least 1. Returns null if this
   * member has no wall clock.
   */
  nowEpochMs(): number | null {
    const { nowEpochMs, clock, onEvent } = this.#dependencies;
    if (nowEpochMs === undefined) return null;
    // Recompute the median, so that the clock of a removed member stops counting.
    if (this.#usesMedianOfMemberClocks) this.#updateMedianOffsets();
    const ownMs = nowEpochMs();
    const steadyMs = clock.nowMs();
    const medianMs = Math.min(
      Math.max(ownMs, steadyMs + this.#lowerMedianPeerClockOffsetMs),
      steadyMs + this.#upperMedianPeerClockOffsetMs,
    );
    const isOverruled = Math.abs(ownMs - medianMs) > MAX_CLOCK_SKEW_MS;
    if (isOverruled && !this.#usesMedianOfMemberClocks)
      onEvent({ kind: "clockDiffers", aheadMs: Math.round(ownMs - medianMs) });
    this.#usesMedianOfMemberClocks = isOverruled;
    return Math.max(1, Math.floor(isOverruled ? medianMs : ownMs));
  }

  /** This machine's uncorrected wall-clock time, for replies and statuses. */
  get localWallClockMs(): number | undefined {
    const { nowEpochMs } = this.#dependencies;
    return nowEpochMs === undefined ? undefined : Math.floor(nowEpochMs());
  }

  /** Records a peer's wall-clock time, if its message has one. */
  recordPeerTime(from: MemberId, timeMs: number | undefined): void {
    if (timeMs === undefined || !Number.isSafeInteger(timeMs)) return;
    const offset = timeMs - this.#dependencies.clock.nowMs();
    const isSame =
      Math.abs(offset - (this.#peerClockOffsetsMs.get(from) ?? Infinity)) < CLOCK_JITTER_TOLERANCE_MS;
    if (isSame && this.#dependencies.raft.status().configuration === this.#configuration) return;
    this.#peerClockOffsetsMs.set(from, offset);
    this.#updateMedianOffsets();
  }

  #updateMedianOffsets(): void {
    this.#configuration = this.#dependencies.raft.status().configuration;
    const latestFirst = this.#configuration
      .flatMap(({ id, voter }) => (voter ? (this.#peerClockOffsetsMs.get(id) ?? []) : []))
      .toSorted((a, b) => b - a);
    const middle = Math.floor((latestFirst.length + 1) / 2);
    this.#upperMedianPeerClockOffsetMs = latestFirst[middle - 1] ?? Infinity;
    this.#lowerMedianPeerClockOffsetMs = latestFirst[middle] ?? -Infinity;
  }
}
