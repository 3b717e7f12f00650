/** Names the members that would make slow leaders, and says why. */
import { formatDuration } from "../base/format.ts";
import type { MemberStatus, ServerStatus } from "../net/wire/wire.ts";
import type { MemberLabeler } from "./naming.ts";

/** From this wait on, pauses are more than a busy machine causes. */
const WARN_OF_PAUSES_FROM_MS = 50;
/** A member is distant if its nearest peer is this much farther than twice the shortest round trip in the cluster. */
const DISTANT_MARGIN_MS = 20;

/** `text` is a sentence without its subject. The caller puts the member's name in front. */
type Warning = readonly [kind: "pausing" | "linkNarrow", text: string];

export function sicknessWarnings({ vitals }: ServerStatus): readonly Warning[] {
  const warnings: Warning[] = [];
  const { pauseMs = 0, pauseAsLeaderMs, narrowLinkBytesPerSecond } = vitals ?? {};
  const advice = "Check its CPU limit, swapping, its disk, and other work on its machine.";
  if (pauseMs >= WARN_OF_PAUSES_FROM_MS)
    warnings.push([
      "pausing",
      `keeps standing still: a tenth of its messages wait ${formatDuration(pauseMs)} or more. ${advice}`,
    ]);
  else if (pauseAsLeaderMs !== undefined)
    warnings.push([
      "pausing",
      `has given up the leadership within the last five minutes, because it kept standing still: a tenth of its messages waited ${formatDuration(pauseAsLeaderMs)} or more. ${advice}`,
    ]);
  if (narrowLinkBytesPerSecond !== undefined)
    warnings.push([
      "linkNarrow",
      `has delayed writes as the leader within the last five minutes, because its links carried only ${(narrowLinkBytesPerSecond / 125_000).toFixed(1)} Mbit/s. Check its network, and the load of the members.`,
    ]);
  return warnings;
}

/** Returns a note for each member that is far from all others, while some of those are near each other. */
export function distanceNotes(members: readonly MemberStatus[], naming: MemberLabeler): readonly string[] {
  const nearestMsOf = (id: number): number =>
    Math.min(...members.flatMap((other) => roundTripMs(members, id, other.id) ?? []));
  const shortestMs = Math.min(...members.map(({ id }) => nearestMsOf(id)));
  return members.flatMap(({ id }) => {
    const ms = nearestMsOf(id);
    if (ms === Infinity || ms < 2 * shortestMs + DISTANT_MARGIN_MS) return [];
    return `${naming.labelAtSentenceStart(id)} is distant: its shortest round trip to another member takes ${formatDuration(ms)}. If that is unexpected, check its network.`;
  });
}

/** Returns the shorter of the round trips that two members have measured to each other, or null if neither has. */
export function roundTripMs(members: readonly MemberStatus[], a: number, b: number): number | null {
  const timesUs = [
    [a, b],
    [b, a],
  ].flatMap(([from, to]) => {
    const { roundTrips = [] } = members.find(({ id }) => id === from)?.server ?? {};
    return roundTrips.find(({ id }) => id === to)?.timeUs ?? [];
  });
  return timesUs.length === 0 ? null : Math.min(...timesUs) / 1000;
}
