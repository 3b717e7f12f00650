/**
 * Parses --settings, such as '{"servers":3,"network":{"loss":0}}', which overrides some of the settings derived from
 * the seed.
 */
import { settingsSchema } from "../../../sim/settings-schema.ts";
import { settingsFromSeed, type SimulationSettings } from "../../../sim/settings.ts";
import { UsageError } from "../../shared/result.ts";

const SETTING_GROUP_NAMES = ["network", "disk", "snapshot", "history", "store"] as const;

/** Returns the settings that are derived from `seed`, overridden by the JSON object in `text`. Throws UsageError. */
export function parseSimulationSettings(seed: number, text: string): SimulationSettings {
  const changes = parseSettingsJson(text);
  const drawn = settingsFromSeed(seed);
  const groups = SETTING_GROUP_NAMES.flatMap((name) =>
    isObject(changes[name]) ? [[name, { ...drawn[name], ...changes[name] }]] : [],
  );
  const parsed = settingsSchema().safeParse({ ...drawn, ...changes, ...Object.fromEntries(groups) });
  if (parsed.success) return parsed.data;
  const [issue] = parsed.error.issues;
  const where = issue === undefined || issue.path.length === 0 ? "" : `${issue.path.join(".")}: `;
  throw new UsageError(`--settings: ${where}${issue?.message ?? "invalid"}`);
}

function parseSettingsJson(text: string): Readonly<Record<string, unknown>> {
  try {
    const value: unknown = JSON.parse(text);
    if (isObject(value)) return value;
  } catch {
    // Invalid JSON gets the UsageError below.
  }
  throw new UsageError(`--settings must be a JSON object, for example '{"servers":3,"faults":["kill"]}'`);
}

function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
