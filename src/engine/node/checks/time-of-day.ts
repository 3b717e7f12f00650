/**
 * The time that a leader puts into entries (H5). Times never go backwards, so a single entry from a clock that is years ahead would
 * stop them for years. Members therefore add their time of day to their votes and to their replies to the leader. A leader whose clock is
 * far from the median of the voters uses that median. Of two clocks, the earlier one counts: too early a time does no lasting harm.
 */
import type { ServerId } from "../../raft/entry.ts";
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
  readonly #offsets = new Map<ServerId, number>();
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
    const ownMs = timeOfDay();
    const steadyMs = clock.nowMs();
    const medianMs = Math.min(Math.max(ownMs, steadyMs + this.#lowest), steadyMs + this.#highest);
    const isOverruled = Math.abs(ownMs - medianMs) > TOLERANCE_MS;
    if (isOverruled && !this.#isOverruled)
      onEvent({ kind: "clockDiffers", aheadMs: Math.round(ownMs - medianMs) });
    this.#isOverruled = isOverruled;
    return Math.max(1, Math.floor(isOverruled ? medianMs : ownMs));
  }

  addTo(reply: Reply): Reply {
    const { timeOfDay } = this.#node;
    if (timeOfDay === undefined || (reply.kind !== "appendEntriesReply" && reply.kind !== "requestVoteReply"))
      return reply;
    return { ...reply, timeOfDayMs: Math.floor(timeOfDay()) };
  }

  /** `timeMs` undefined: the member is of an earlier release. */
  reported(from: ServerId, timeMs: number | undefined): void {
    if (timeMs === undefined || !Number.isSafeInteger(timeMs)) return;
    const { clock, raft } = this.#node;
    const offset = timeMs - clock.nowMs();
    // Most replies tell nothing new.
    if (Math.abs(offset - (this.#offsets.get(from) ?? Infinity)) < 1) return;
    this.#offsets.set(from, offset);
    const latestFirst = raft
      .status()
      .configuration.flatMap(({ id, voter }) => (voter ? (this.#offsets.get(id) ?? []) : []))
      .toSorted((a, b) => b - a);
    const middle = Math.floor((latestFirst.length + 1) / 2);
    this.#highest = latestFirst[middle - 1] ?? Infinity;
    this.#lowest = latestFirst[middle] ?? -Infinity;
  }
}
