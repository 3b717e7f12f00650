import type { Clock } from "../../base/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { START_WALL_TIME_MS, WALL_TIMES_AFTER_CLOCK_JUMP_MS } from "../checks/stamps.ts";

const CLOCK_JUMP_INTERVAL_MS = 700;
const CLOCK_OFFSETS_MS = [0, 900, -900, 30_000, 0];
const FAR_FUTURE_OFFSET_MS = 1e12;
const CLUSTER_CLOCK_JUMP_INTERVAL_MS = 1100;
const BASE_TIMES_OF_JUMPING_CLOCK_MS = WALL_TIMES_AFTER_CLOCK_JUMP_MS.flatMap((wrongMs) => [
  START_WALL_TIME_MS,
  START_WALL_TIME_MS,
  wrongMs,
]);

/**
 * Returns a server's wall-clock time. If `isDrifting`, the clocks also jump:
 * - Each clock cycles through `CLOCK_OFFSETS_MS`, out of step with the other servers.
 * - Server 0 is sometimes years ahead, provided that there are enough other voters to overrule its time.
 * - Sometimes all clocks jump together, years ahead or back to 1970.
 */
export function serverTimeOfDayMs(id: MemberId, clock: Clock, isDrifting: boolean, voters: number): number {
  const nowMs = clock.nowMs();
  if (!isDrifting) return START_WALL_TIME_MS + nowMs;
  const phase = Math.floor(nowMs / CLOCK_JUMP_INTERVAL_MS) + id;
  if (id === 0 && voters >= 3 && phase % 3 > 0) return START_WALL_TIME_MS + FAR_FUTURE_OFFSET_MS;
  const originMs =
    BASE_TIMES_OF_JUMPING_CLOCK_MS[
      Math.floor(nowMs / CLUSTER_CLOCK_JUMP_INTERVAL_MS) % BASE_TIMES_OF_JUMPING_CLOCK_MS.length
    ] ?? START_WALL_TIME_MS;
  return originMs + nowMs + (CLOCK_OFFSETS_MS[phase % CLOCK_OFFSETS_MS.length] ?? 0);
}
