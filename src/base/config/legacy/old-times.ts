import { findSetting, type IniSetting } from "../ini-file.ts";
import type { SettingValues } from "../settings.ts";

/**
 * Returns alternative [Raft] timeouts to try if the configured ones are invalid. They keep a config.ini from release
 * 0.0 working.
 */
export function settingVariantsWithLegacyTimeouts(
  values: SettingValues,
  given: readonly IniSetting[],
): readonly SettingValues[] {
  const defaults = Object.entries(LEGACY_TIMING_DEFAULTS).filter(
    ([key]) => findSetting(given, "Raft", key) === null,
  );
  const old = { ...values, Raft: { ...values.Raft, ...Object.fromEntries(defaults) } };
  return [old, withFinerTick(old)];
}

/** The defaults of release 0.0. They are used if the timeouts in config.ini conflict with the current defaults. */
const LEGACY_TIMING_DEFAULTS = { tick_ms: 10, heartbeat_ms: 50, election_timeout_min_ms: 150 };

/**
 * Shortens the tick, so that timeouts from release 0.0 stay valid.
 *
 * The election timeout must exceed the heartbeat interval by more than one tick, but release 0.0 also accepted exactly
 * one tick. For example, with a 60 ms election timeout and a 50 ms heartbeat, a 10 ms tick becomes 5 ms.
 */
function withFinerTick(values: SettingValues): SettingValues {
  const { tick_ms: tick, ...times } = values.Raft;
  const multiples = [times.heartbeat_ms, times.election_timeout_min_ms, times.election_timeout_max_ms];
  if (multiples.some((ms) => ms % tick !== 0)) return values;
  let finer = Math.ceil(tick / 2);
  while (tick % finer !== 0) finer -= 1;
  return { ...values, Raft: { ...times, tick_ms: finer } };
}
