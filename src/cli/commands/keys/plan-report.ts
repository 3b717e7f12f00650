/** What `raftkv undo` and `raftkv apply` print about a plan and its result. */
import { keyToBuffer } from "../../../backup/undo/cluster-history-source.ts";
import type { WritePlan } from "../../../backup/plan/write-plan.ts";
import { SKIP_REASONS, type PlanTally } from "../../../backup/plan/plan-tally.ts";
import { decodeUtf8OrNull, type ByteString } from "../../../base/byte-string.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { keyToText, valueToText } from "../../shared/keys.ts";
import { pluralize } from "../../../base/format.ts";

const SKIP_REASON_TEXTS = {
  changedAgain: "changed again",
  historyMissing:
    "perhaps deleted again, which the history no longer shows; a new undo with --to decides by the present keys",
  tooLarge: "the value is too large for a transaction",
  leased: "with a lease, now or before",
} as const;

/** The preview of an undo lists at most this many skipped keys for each reason. The final report does not have this limit. */
const PREVIEW_KEYS_PER_SKIP_REASON = 20;

export function formatUndoPlan(tally: PlanTally): string {
  const writes = tally.exampleWrites.map(({ key, value }) =>
    value === null
      ? `delete  ${byteStringKeyToText(key)}`
      : `put     ${byteStringKeyToText(key)} = ${valueToText(keyToBuffer(value))}`,
  );
  return [
    `would put ${pluralize(tally.counts.put, "key")} and delete ${tally.counts.delete}:`,
    ...indentWithOmittedCount(writes, tally.writeCount),
    ...skippedKeyLines(tally, PREVIEW_KEYS_PER_SKIP_REASON),
  ].join("\n");
}

/**
 * Returns the final report of a plan. `tally` counts the keys that were written or skipped. If the plan had no writes
 * to apply, pass `plan.plannedTally`.
 */
export function formatPlanResult(plan: WritePlan, tally: PlanTally): string {
  const { put, delete: deleted } = tally.counts;
  const revisions = [...plan.writtenRevisions].toSorted((a, b) => a - b);
  const where =
    revisions.length > 1
      ? ` in ${revisions.length} revisions, from ${revisions[0]} to ${revisions.at(-1)}`
      : revisions.map((revision) => ` in revision ${revision}`).join("");
  const back = commandToRevert(plan);
  const caveat = back?.includes("--to") ? " (this also takes back what others have written there since)" : "";
  return [
    tally.writeCount === 0
      ? "no key was written"
      : `put ${pluralize(put, "key")} and deleted ${deleted}${where}`,
    ...skippedKeyLines(tally, Infinity),
    ...keysToCheckLines(tally),
    ...(back === null ? [] : [`to take this back, with the same --address and login: ${back}${caveat}`]),
  ].join("\n");
}

export function tallyToJson({ counts, skippedKeys, keysToCheck }: PlanTally): object {
  const listed = SKIP_REASONS.flatMap((reason) =>
    skippedKeys[reason].map((key) => ({ key: bytesToJson(key), reason })),
  );
  return { counts, leftAlone: listed, toCheck: keysToCheck.map((key) => bytesToJson(key)) };
}

export function exampleWritesToJson({ exampleWrites }: PlanTally): readonly object[] {
  return exampleWrites.map(({ key, value }) => ({
    type: value === null ? "delete" : "put",
    key: bytesToJson(key),
  }));
}

/** Returns the command line that reverts the writes of this plan, or null if it wrote nothing. */
export function commandToRevert({
  appliedTally,
  writtenRevisions,
  hasUnknownOutcome,
  revisionBeforeWrites,
}: WritePlan): string | null {
  if (appliedTally.commonPrefix === null) return null;
  if (writtenRevisions.size === 1 && !hasUnknownOutcome) return `raftkv undo ${[...writtenRevisions].join()}`;
  return `raftkv undo ${formatPrefixAsFlags(appliedTally.commonPrefix)} --to ${revisionBeforeWrites}`;
}

/** Returns the flags that select a prefix, quoted for a shell. */
function formatPrefixAsFlags(prefix: ByteString): string {
  if (prefix === "") return "--all";
  const text = decodeUtf8OrNull(prefix);
  if (text === null || /^-|[\p{C}\uFFFD]/u.test(text))
    return `--base64 --prefix ${keyToBuffer(prefix).toString("base64")}`;
  return `--prefix ${/^[\w/.:@-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`}`;
}

export function skippedKeyLines({ counts, skippedKeys }: PlanTally, limit: number): readonly string[] {
  const lines = counts.unchanged === 0 ? [] : [`${pluralize(counts.unchanged, "key")} already as wanted`];
  for (const reason of SKIP_REASONS.filter((each) => counts[each] > 0)) {
    const listed = indentWithOmittedCount(
      skippedKeys[reason].slice(0, limit).map(byteStringKeyToText),
      counts[reason],
    );
    lines.push(`${pluralize(counts[reason], "key")} left alone (${SKIP_REASON_TEXTS[reason]}):`, ...listed);
  }
  return lines;
}

function keysToCheckLines({ keysToCheck }: PlanTally): readonly string[] {
  if (keysToCheck.length === 0) return [];
  return [
    `check ${pluralize(keysToCheck.length, "key")} that the undo has put, but that another client may have deleted just before:`,
    ...keysToCheck.map((key) => `  ${byteStringKeyToText(key)}`),
  ];
}

function indentWithOmittedCount(lines: readonly string[], total: number): readonly string[] {
  const more = total > lines.length ? [`and ${total - lines.length} more`] : [];
  return [...lines, ...more].map((line) => `  ${line}`);
}

export function byteStringKeyToText(key: ByteString): string {
  return keyToText(keyToBuffer(key));
}
