import { findSetting, type IniSetting } from "../ini-file.ts";
import type { SettingValues } from "../settings.ts";

/** Returns fallback readings of the [Raft] timeouts, so that a config.ini written for release 0.0 stays valid. */
export function legacyTimingFallbacks(
  values: SettingValues,
  given: readonly IniSetting[],
): readonly SettingValues[] {
  const defaults = Object.entries(LEGACY_TIMING_DEFAULTS).filter(
    ([key]) => findSetting(given, "Raft", key) === null,
  );
  const old = { ...values, Raft: { ...values.Raft, ...Object.fromEntries(defaults) } };
  return [old, withFinerTick(old)];
}

/** The defaults of release 0.0. They apply to a file whose times do not fit today's defaults. */
const LEGACY_TIMING_DEFAULTS = { tick_ms: 10, heartbeat_ms: 50, election_timeout_min_ms: 150 };

/** Shortens the tick, so that an election timeout only one tick above the heartbeat, which release 0.0 accepted, stays valid. */
function withFinerTick(values: SettingValues): SettingValues {
  const { tick_ms: tick, ...times } = values.Raft;
  const multiples = [times.heartbeat_ms, times.election_timeout_min_ms, times.election_timeout_max_ms];
  if (multiples.some((ms) => ms % tick !== 0)) return values;
  let finer = Math.ceil(tick / 2);
  while (tick % finer !== 0) finer -= 1;
  return { ...values, Raft: { ...times, tick_ms: finer } };
}
