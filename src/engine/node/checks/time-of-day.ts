/**
 * The time that a leader puts into entries (H5). An entry from a wrong clock puts the times around it in
 * doubt. Members therefore add their time of day to their votes and to their replies to the leader. A leader whose clock is
 * far from the median of the voters uses that median. Of two clocks, the earlier one counts.
 */
import type { MemberId } from "../../raft/entry.ts";
import type { Reply } from "../../raft/message.ts";
import type { RaftStatus } from "../../raft/raft.ts";
import type { Clock } from "../clock.ts";
import type { NodeContext } from "../node-parts.ts";

/** A reply that was delayed makes its clock seem so much slower. */
const TOLERANCE_MS = 2000;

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

  /** Returns what the clock of this machine shows, for a status. */
  get own(): { readonly timeOfDayMs?: number } {
    const { timeOfDay } = this.#node;
    return timeOfDay === undefined ? {} : { timeOfDayMs: Math.floor(timeOfDay()) };
  }

  addTo(reply: Reply): Reply {
    const { timeOfDay } = this.#node;
    if (timeOfDay === undefined || (reply.kind !== "appendEntriesReply" && reply.kind !== "requestVoteReply"))
      return reply;
    return { ...reply, timeOfDayMs: Math.floor(timeOfDay()) };
  }

  /** `timeMs` undefined: the member is of an earlier release. */
  reported(from: MemberId, timeMs: number | undefined): void {
    if (timeMs === undefined || !Number.isSafeInteger(timeMs)) return;
    const offset = timeMs - this.#node.clock.nowMs();
    // Most replies tell nothing new.
    if (Math.abs(offset - (this.#offsets.get(from) ?? Infinity)) < 1) return;
    this.#offsets.set(from, offset);
    this.#findMedian();
  }

  #findMedian(): void {
    const latestFirst = this.#node.raft
      .status()
      .configuration.flatMap(({ id, voter }) => (voter ? (this.#offsets.get(id) ?? []) : []))
      .toSorted((a, b) => b - a);
    const middle = Math.floor((latestFirst.length + 1) / 2);
    this.#highest = latestFirst[middle - 1] ?? Infinity;
    this.#lowest = latestFirst[middle] ?? -Infinity;
  }
}
