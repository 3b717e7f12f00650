/** Compares the clocks of the members with each other, and with that of the caller. */
import { CLOCK_SKEW_TOLERANCE_MS, isInFutureOrImplausiblyOld } from "../engine/kv/history/time-search.ts";
import type { ServerStatus } from "../net/wire/wire.ts";

/**
 * Returns warnings about one member's clock. The caller puts the member's name in front of each. `callerMs` is the
 * local time at which the statuses arrived, or null to compare only the members' clocks.
 */
export function clockWarnings(
  { timeOfDayMs }: ServerStatus,
  servers: readonly ServerStatus[],
  callerMs: number | null,
): readonly string[] {
  if (timeOfDayMs === undefined) return [];
  const times = servers.flatMap((server) => server.timeOfDayMs ?? []).toSorted((a, b) => a - b);
  // Compare only with members whose clocks agree with this machine's. A member whose clock disagrees gets its own
  // warning.
  const credible = times.filter((timeMs) => !differByMoreThanAllowedSkew(timeMs, callerMs ?? timeMs));
  const [other, otherMs] =
    callerMs !== null && differByMoreThanAllowedSkew(timeOfDayMs, callerMs)
      ? ["this machine", callerMs]
      : ["another member", credible[(credible.length - 1) >> 1] ?? timeOfDayMs];
  if (!differByMoreThanAllowedSkew(timeOfDayMs, otherMs)) {
    const hasLostTime = isInFutureOrImplausiblyOld(timeOfDayMs, Number.MAX_SAFE_INTEGER);
    return hasLostTime ? [`has the time ${new Date(timeOfDayMs).toJSON()}. Set its clock.`] : [];
  }
  return [
    `has the time ${new Date(timeOfDayMs).toJSON()}, but ${other} has ${new Date(otherMs).toJSON()}. ` +
      "Correct the wrong clock: tokens and the times of revisions depend on it.",
  ];
}

function differByMoreThanAllowedSkew(aMs: number, bMs: number): boolean {
  return Math.abs(aMs - bMs) > CLOCK_SKEW_TOLERANCE_MS;
}
