import type { Clock } from "../../base/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { FIRST_TIME_MS, WRONG_TIMES_MS } from "../checks/stamps.ts";

const JUMP_EVERY_MS = 700;
const JUMPS_MS = [0, 900, -900, 30_000, 0];
const FAR_FUTURE_OFFSET_MS = 1e12;
const ALL_JUMP_EVERY_MS = 1100;
const ORIGINS_MS = WRONG_TIMES_MS.flatMap((wrongMs) => [FIRST_TIME_MS, FIRST_TIME_MS, wrongMs]);

/**
 * Returns a server's wall-clock time. With clock drift, clocks also jump: server 0 is sometimes years ahead if other
 * voters can overrule it, and sometimes all clocks are years ahead or in 1970.
 */
export function timeOfDayAt(id: MemberId, clock: Clock, isDrifting: boolean, voters: number): number {
  const nowMs = clock.nowMs();
  if (!isDrifting) return FIRST_TIME_MS + nowMs;
  const phase = Math.floor(nowMs / JUMP_EVERY_MS) + id;
  if (id === 0 && voters >= 3 && phase % 3 > 0) return FIRST_TIME_MS + FAR_FUTURE_OFFSET_MS;
  const originMs = ORIGINS_MS[Math.floor(nowMs / ALL_JUMP_EVERY_MS) % ORIGINS_MS.length] ?? FIRST_TIME_MS;
  return originMs + nowMs + (JUMPS_MS[phase % JUMPS_MS.length] ?? 0);
}
