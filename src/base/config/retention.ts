/** Parses etcd's flags --auto-compaction-mode and --auto-compaction-retention, which set how long old revisions are kept. */
import { goDurationMsReader, type ValueReader } from "./value-reader.ts";

export const COMPACTION_MODES = ["periodic", "revision"] as const;

export type AutoCompactionRetention =
  | { readonly mode: "periodic"; readonly ms: number }
  | { readonly mode: "revision"; readonly revisions: number };

/**
 * The value of --auto-compaction-retention. A number without a unit means hours in the mode "periodic", and revisions
 * in the mode "revision".
 */
type RetentionValue = { readonly count: number } | { readonly ms: number };

export const retentionValueReader: ValueReader<RetentionValue> = {
  expected: "a number of hours or revisions, or a duration such as 5m or 1h30m",
  read(text) {
    if (/^\+?\d+$/.test(text)) return { count: Number(text) };
    const ms = goDurationMsReader.read(text);
    return ms === null ? null : { ms };
  },
};

const HOUR_MS = 3_600_000;

/**
 * Converts the value of --auto-compaction-retention to a retention policy. Returns null if the value is 0. As in etcd,
 * if the mode is "revision" but the value is a duration, each nanosecond counts as one revision.
 */
export function retentionOf(
  mode: AutoCompactionRetention["mode"],
  value: RetentionValue,
): AutoCompactionRetention | null {
  if (("count" in value ? value.count : value.ms) === 0) return null;
  return mode === "periodic"
    ? { mode, ms: "count" in value ? value.count * HOUR_MS : value.ms }
    : { mode, revisions: "count" in value ? value.count : Math.ceil(value.ms * 1e6) };
}
