/**
 * The time that a leader puts into entries (H5). An entry from a wrong clock puts the times around it in
 * doubt. Members therefore add their time of day to their votes and to their replies to the leader. A leader whose clock is
 * far from the median of the voters uses that median. Of two clocks, the earlier one counts.
 */
import type { MemberId } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/raft.ts";
import type { Clock } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";

/** A reply that was delayed makes its clock seem so much slower. */
const TOLERANCE_MS = 2000;
/** A smaller change of a reported clock tells nothing new. */
const JITTER_MS = 10;

type Context = Pick<NodeContext, "timeOfDay" | "onEvent"> & {
  readonly clock: Pick<Clock, "nowMs">;
  readonly raft: { status(): Pick<RaftStatus, "configuration"> };
};

export class TimeOfDay {
  readonly #node: Context;
  /** How far the time of day of each other member is ahead of `clock`, which does not jump. */
  readonly #offsets = new Map<MemberId, number>();
  /** This member's clock is the median if its offset is between these. */
  #lowest = -Infinity;
  #highest = Infinity;
  /** That of the last median. */
  #configuration: RaftStatus["configuration"] = [];
  #isOverruled = false;

  constructor(node: Context) {
    this.#node = node;
  }

  /** Returns whole milliseconds since the epoch, at least 1; null if this member has no time of day. */
  now(): number | null {
    const { timeOfDay, clock, onEvent } = this.#node;
    if (timeOfDay === undefined) return null;
    // A member that has left must not overrule this one for ever.
    if (this.#isOverruled) this.#findMedian();
    const ownMs = timeOfDay();
    const steadyMs = clock.nowMs();
    const medianMs = Math.min(Math.max(ownMs, steadyMs + this.#lowest), steadyMs + this.#highest);
    const isOverruled = Math.abs(ownMs - medianMs) > TOLERANCE_MS;
    if (isOverruled && !this.#isOverruled)
      onEvent({ kind: "clockDiffers", aheadMs: Math.round(ownMs - medianMs) });
    this.#isOverruled = isOverruled;
    return Math.max(1, Math.floor(isOverruled ? medianMs : ownMs));
  }

  /** What the clock of this machine shows, for a reply or a status. */
  get ownMs(): number | undefined {
    const { timeOfDay } = this.#node;
    return timeOfDay === undefined ? undefined : Math.floor(timeOfDay());
  }

  /** `timeMs` undefined: the member is of an earlier release. */
  reported(from: MemberId, timeMs: number | undefined): void {
    if (timeMs === undefined || !Number.isSafeInteger(timeMs)) return;
    const offset = timeMs - this.#node.clock.nowMs();
    const isSame = Math.abs(offset - (this.#offsets.get(from) ?? Infinity)) < JITTER_MS;
    if (isSame && this.#node.raft.status().configuration === this.#configuration) return;
    this.#offsets.set(from, offset);
    this.#findMedian();
  }

  #findMedian(): void {
    this.#configuration = this.#node.raft.status().configuration;
    const latestFirst = this.#configuration
      .flatMap(({ id, voter }) => (voter ? (this.#offsets.get(id) ?? []) : []))
      .toSorted((a, b) => b - a);
    const middle = Math.floor((latestFirst.length + 1) / 2);
    this.#highest = latestFirst[middle - 1] ?? Infinity;
    this.#lowest = latestFirst[middle] ?? -Infinity;
  }
}
