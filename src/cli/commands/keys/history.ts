import {
  resolvePastPoint,
  startRevisionForChanges,
  revisionText,
  USE_ARCHIVE_HINT,
  type RevisionHistorySource,
} from "../../../backup/undo/history-source.ts";
import { formatZonedTime, localTimeZone, type RevisionOrTime } from "../../../backup/undo/past-point.ts";
import { keyToBuffer } from "../../../backup/undo/cluster-history-source.ts";
import { newestChanges } from "../../../backup/undo/newest-changes.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { encodeWtf8 } from "../../../base/text.ts";
import type {
  HistoryChange,
  RevisionTimeLookupResult,
  Stamp,
} from "../../../engine/kv/history/history-types.ts";
import { prefixKeyRange, singleKeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type Revision } from "../../../engine/kv/key-version.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, keyToText, valueToText } from "../../shared/keys.ts";
import { UsageError, verdictResult } from "../../shared/result.ts";
import { pipedRow, printPipedRows, tableLines, type Cell } from "../../shared/table.ts";
import { printAll, printNotice, printText, printData } from "../../shared/terminal.ts";
import { revisionOrTimeReader, utf8TextReader } from "../../shared/values.ts";
import { FROM_ARCHIVE_OPTIONS, openHistorySource } from "./past-options.ts";

/** `raftkv history` starts a new table after this many rows, so that it never holds all changes in memory. */
const MAX_ROWS_PER_PRINTED_TABLE = 10_000;
/**
 * `raftkv history` starts a new table after this many bytes of keys and values. Keys are printed in full, so the row
 * limit alone would not bound memory.
 */
const MAX_BYTES_PER_PRINTED_TABLE = 64 * 1024 * 1024;

export const historyCommand = defineClientCommand({
  name: "history",
  summary: "Show who changed a key, when, and to what",
  details:
    "The oldest change comes first. A terminal shows the beginning of long values. A pipe or a file gets the exact " +
    "bytes, with tabs between the fields and no headings. With --json, each change is a line of JSON. If there is no change, the exit code is 1.",
  arguments: { key: argument(utf8TextReader, "The key, or the prefix") },
  options: {
    prefix: booleanFlag("Show the changes of all keys that begin with KEY"),
    since: option(
      "REVISION|TIME",
      revisionOrTimeReader,
      "Only changes from then on, such as 1h, 14:05 or a revision",
    ),
    limit: option("N", integerReader(1, 1_000_000_000), "Only the newest N changes"),
    ...FROM_ARCHIVE_OPTIONS,
    ...BASE64_OPTION,
  },
  usesEtcdctlVariables: ({ from }) => from === null,
  defaultTimeoutSeconds: 30,
  examples: ["history greeting", "history greeting --limit 5", "history /services/ --prefix --since 1h"],
  async run(values) {
    const { prefix, since, limit, json } = values;
    const key = argumentBytes(values.key, values.base64).toString("latin1");
    if (key === "" && !prefix) throw new UsageError("KEY is empty: with --prefix, that means all keys");
    await using cleanup = new AsyncDisposableStack();
    const past = await openHistorySource(values, null, cleanup);
    const zone = since?.kind === "time" ? since.zone : localTimeZone();
    const start = await startRevisionForChanges(past, since);
    const first = await firstRevisionToShow(past, since, start, zone);
    const range = prefix ? prefixKeyRange(key) : singleKeyRange(key);
    const query = { range, withValues: true, ...(first === null ? {} : { firstRevision: first }) };
    let count = 0;
    let isPartial = false;
    async function* pages(): AsyncGenerator<readonly HistoryChange[]> {
      if (first === Infinity) return;
      for await (const page of limit === null
        ? past.changes(query)
        : [await newestChanges(past, query, limit)]) {
        const changes = page.changes.filter((change) => matchesSinceOption(change, since, start));
        count += changes.length;
        isPartial ||= page.isPartial;
        yield changes;
      }
    }
    if (json) await printAll(jsonLines(pages(), zone), printData);
    else if (isTerminal("stdout"))
      await printAll(formatChangesAsTableLines(pages(), zone, prefix), printText);
    else await printPipedRows(pipedChangeRows(pages(), zone, prefix));
    if (isPartial) await printNotice("keys that you may not read are left out");
    const hint = prefix ? "" : ". For the keys that begin with it, add --prefix";
    const stderr =
      count > 0
        ? null
        : `no changes of ${prefix ? "keys that begin with " : ""}${keyToText(keyToBuffer(key))}${hint}`;
    return verdictResult(count > 0, null, null, stderr);
  },
});

/**
 * Resolves to the first revision to show. Null means that all changes are shown, and Infinity that none are. Prints a
 * warning if some of the requested changes have been compacted.
 */
async function firstRevisionToShow(
  past: RevisionHistorySource,
  since: RevisionOrTime | null,
  start: RevisionTimeLookupResult,
  zone: string,
): Promise<Revision | null> {
  const { outcome, revision, timeMs } = start;
  if (outcome === "compacted" && revision > 1) {
    const oldest = revisionText({ revision, timeMs: timeMs || null, zone });
    await printNotice(
      past.kind === "cluster"
        ? `the history before ${oldest} is compacted. ${USE_ARCHIVE_HINT}`
        : `the archive begins at ${oldest}`,
    );
  }
  if (since === null || outcome === "compacted" || outcome === "unknown") return null;
  if (outcome === "found") return revision;
  // The lookup says that --since is in the future, so let `resolvePastPoint` throw its usual error. It does not throw
  // if the time is in the future only by the leader's clock, and not by this machine's. In that case, show no changes.
  await resolvePastPoint(past, since);
  return Infinity;
}

/**
 * Returns whether a change is recent enough for --since, which is a revision or a time.
 *
 * If --since is a time, `start` must be the last revision before that time. Changes without a timestamp always match a
 * time, because their age is unknown.
 */
function matchesSinceOption(
  { revision, stamp }: HistoryChange,
  since: RevisionOrTime | null,
  start: RevisionTimeLookupResult,
): boolean {
  if (since === null) return true;
  return since.kind === "revision"
    ? revision >= since.revision
    : revision > start.revision ||
        stamp === null ||
        (start.outcome !== "found" && stamp.timeMs >= since.timeMs);
}

/** Formats the changes as lines of a table. A long history is split into several tables to bound memory. */
async function* formatChangesAsTableLines(
  pages: AsyncIterable<readonly HistoryChange[]>,
  zone: string,
  withKey: boolean,
): AsyncGenerator<string> {
  const headings = ["REVISION", "TIME", "AUTHOR", "CHANGE", ...(withKey ? ["KEY"] : []), "VALUE"];
  const rows: (readonly Cell[])[] = [];
  let bytes = 0;
  const takeTable = (): Iterable<string> => tableLines(headings, rows.splice(0)).map((line) => `${line}\n`);
  for await (const changes of pages) {
    for (const change of changes) rows.push(changeRowCells(change, zone, withKey));
    bytes += changes.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
    if (rows.length < MAX_ROWS_PER_PRINTED_TABLE && bytes < MAX_BYTES_PER_PRINTED_TABLE) continue;
    bytes = 0;
    yield* takeTable();
  }
  if (rows.length > 0) yield* takeTable();
}

function changeRowCells(change: HistoryChange, zone: string, withKey: boolean): readonly Cell[] {
  return [
    ...describeChange(change, zone),
    ...(withKey ? [keyToText(keyToBuffer(change.key))] : []),
    change.isDeletion ? "" : valueToText(keyToBuffer(change.value)),
  ];
}

async function* pipedChangeRows(
  pages: AsyncIterable<readonly HistoryChange[]>,
  zone: string,
  withKey: boolean,
): AsyncGenerator<string> {
  for await (const changes of pages) {
    for (const change of changes) {
      yield pipedRow([
        ...describeChange(change, zone).map((field) => Buffer.from(String(field)).toString("latin1")),
        ...(withKey ? [change.key] : []),
        ...(change.isDeletion ? [] : [change.value]),
      ]);
    }
  }
}

/** Returns the revision, time, author and kind of a change. */
function describeChange(
  { revision, stamp, isDeletion }: HistoryChange,
  zone: string,
): readonly (string | number)[] {
  return [
    revision,
    stamp === null ? "unknown" : formatZonedTime(stamp.timeMs, zone),
    stamp === null ? "unknown" : authorText(stamp),
    isDeletion ? "delete" : "put",
  ];
}

function authorText({ user, address, lease, isExpiry }: Stamp): string {
  if (isExpiry) return `lease ${lease} expired`;
  const caller = [user, address].filter((part) => part !== "").join(" at ") || "unknown";
  return `${keyToText(encodeWtf8(caller))}${lease === NO_LEASE ? "" : `, revoking lease ${lease}`}`;
}

async function* jsonLines(
  pages: AsyncIterable<readonly HistoryChange[]>,
  zone: string,
): AsyncGenerator<string> {
  for await (const changes of pages) for (const change of changes) yield formatChangeAsJsonLine(change, zone);
}

function formatChangeAsJsonLine(
  { revision, stamp, isDeletion, key, value, lease }: HistoryChange,
  zone: string,
): string {
  const author = stamp && {
    user: stamp.user || null,
    address: stamp.address || null,
    endedLease: stamp.lease === NO_LEASE ? null : String(stamp.lease),
    expired: stamp.isExpiry,
  };
  const line = {
    revision,
    time: stamp && formatZonedTime(stamp.timeMs, zone),
    author,
    type: isDeletion ? "delete" : "put",
    key: bytesToJson(key),
    value: isDeletion ? null : bytesToJson(value),
    lease: lease === NO_LEASE ? null : String(lease),
  };
  return `${JSON.stringify(line)}\n`;
}
