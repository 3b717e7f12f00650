import { keyToBuffer } from "../../backup/undo/cluster-history-source.ts";
import type { KeysQuery, RevisionHistorySource, StoredKeyValue } from "../../backup/undo/history-source.ts";
import { RaftKvError } from "../../base/errors.ts";
import { bytesToJson } from "../../base/json-bytes.ts";
import { isTerminal } from "../../base/observability/is-terminal.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import { keyToText, valueToText } from "./keys.ts";
import { silentResult, type CliResult } from "./result.ts";
import { pipedRow, printPipedRows, TableLayout } from "./table.ts";
import { printAll, printData, printText } from "./terminal.ts";

/**
 * Prints the matching keys in sorted order, all read at one revision. The output is a table, rows for a pipe, or
 * with `json` one JSON object per key. `fields` is added to each object.
 */
export async function printKeys(
  past: RevisionHistorySource,
  query: KeysQuery,
  json: boolean,
  fields: object,
): Promise<CliResult> {
  if (json) await printAll(jsonLines(past, query, fields), printData);
  else if (isTerminal("stdout")) await printAll(keyTableLines(past, query), printText);
  else await printPipedRows(pipedKeyRows(past, query));
  return silentResult(0);
}

/** Yields the lines of a table of keys and values. A first pass reads only the keys, to find the width of the key column. */
export async function* keyTableLines(past: RevisionHistorySource, query: KeysQuery): AsyncGenerator<string> {
  const { keysOnly = false } = query;
  const layout = new TableLayout(keysOnly ? ["KEY"] : ["KEY", "VALUE"]);
  let { revision } = query;
  if (!keysOnly) {
    const onRevision = (read: number): void => void (revision = read);
    for await (const page of past.keys({ ...query, keysOnly: true, onNewestRevisionResolved: onRevision }))
      for (const pair of page) layout.widenToFit(keyRowCells(pair, true));
  }
  // Delay the headings until the first page, so that an immediate failure prints none.
  let hasBegun = false;
  for await (const page of pagesOfListing(past, { ...query, revision })) {
    if (!hasBegun) yield `${layout.headingLine()}\n`;
    hasBegun = true;
    for (const pair of page) yield `${layout.formatRow(keyRowCells(pair, keysOnly))}\n`;
  }
}

async function* pipedKeyRows(past: RevisionHistorySource, query: KeysQuery): AsyncGenerator<string> {
  for await (const page of pagesOfListing(past, query))
    for (const { key, value } of page) yield pipedRow(query.keysOnly === true ? [key] : [key, value]);
}

/** Yields the pages of keys. An error after the first page says that the listing is incomplete. */
async function* pagesOfListing(
  past: RevisionHistorySource,
  query: KeysQuery,
): AsyncGenerator<readonly StoredKeyValue[]> {
  let hasBegun = false;
  try {
    for await (const page of past.keys(query)) {
      hasBegun = true;
      yield page;
    }
  } catch (error) {
    if (!hasBegun || !(error instanceof RaftKvError)) throw error;
    throw new RaftKvError(error.code, `the listing is incomplete: ${error.message}`, { cause: error });
  }
}

function keyRowCells({ key, value }: StoredKeyValue, keysOnly: boolean): readonly string[] {
  const name = keyToText(keyToBuffer(key));
  return keysOnly ? [name] : [name, valueToText(keyToBuffer(value))];
}

async function* jsonLines(
  past: RevisionHistorySource,
  query: KeysQuery,
  fields: object,
): AsyncGenerator<string> {
  const { keysOnly = false } = query;
  for await (const page of past.keys(query))
    for (const pair of page) yield formatKeyValueAsJsonLine(pair, keysOnly, fields);
}

function formatKeyValueAsJsonLine(
  { key, value, lease, modRevision }: StoredKeyValue,
  keysOnly: boolean,
  fields: object,
): string {
  const pair = keysOnly ? { key: bytesToJson(key) } : { key: bytesToJson(key), value: bytesToJson(value) };
  // Without the lease, an import of this line would make the key permanent.
  const leased = lease === NO_LEASE ? {} : { lease: String(lease) };
  return `${JSON.stringify({ ...pair, revision: modRevision, ...leased, ...fields })}\n`;
}
