import { keyBytes } from "../../backup/undo/cluster-history-source.ts";
import type { KeysQuery, HistorySource, StoredKey } from "../../backup/undo/history-source.ts";
import { bytesToJson } from "../../base/json-bytes.ts";
import { keyToText, valueToText } from "./keys.ts";
import { done, type CommandResult } from "./result.ts";
import { renderTable } from "./table.ts";
import { printData } from "./terminal.ts";

/**
 * Prints keys in their order, all from the same moment: a table, or a line of JSON for each. `fields` is added to each line of
 * JSON.
 */
export async function printKeys(
  past: HistorySource,
  query: KeysQuery,
  json: boolean,
  fields: object,
): Promise<CommandResult> {
  const { keysOnly = false } = query;
  const rows: (readonly string[])[] = [];
  for await (const page of past.keys(query)) {
    if (!json) for (const pair of page) rows.push(cellsOf(pair, keysOnly));
    else if (!(await printData(page.map((pair) => jsonLine(pair, keysOnly, fields)).join("")))) break;
  }
  if (json) return { kind: "done", exitCode: 0, output: { stdout: null, stderr: null, json: null } };
  return done(renderTable(keysOnly ? ["KEY"] : ["KEY", "VALUE"], rows), {});
}

function cellsOf({ key, value }: StoredKey, keysOnly: boolean): readonly string[] {
  const name = keyToText(keyBytes(key));
  return keysOnly ? [name] : [name, valueToText(keyBytes(value))];
}

function jsonLine({ key, value, modRevision }: StoredKey, keysOnly: boolean, fields: object): string {
  const pair = keysOnly ? { key: bytesToJson(key) } : { key: bytesToJson(key), value: bytesToJson(value) };
  return `${JSON.stringify({ ...pair, revision: modRevision, ...fields })}\n`;
}
