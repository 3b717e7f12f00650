import { formatSize } from "../../../base/config/amounts.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import {
  MAX_KEY_GROUPS_TO_LIST,
  type KeyspaceSize,
  type SizeBreakdownUnderPrefix,
} from "../../../engine/kv/sizes/size-types.ts";
import { SIZES_UNDER_PREFIX_RPC } from "../../../net/wire/sizes-codec.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { option, optionalArgument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, keyToText } from "../../shared/keys.ts";
import { successResult } from "../../shared/result.ts";
import { pipedRow, renderTable, type Cell } from "../../shared/table.ts";
import { utf8TextReader } from "../../shared/values.ts";

export const duCommand = defineClientCommand({
  name: "du",
  summary: "Show which prefixes take the most space",
  details:
    "Prints keys, bytes and bytes of history for each child of PREFIX, the largest first. A child is a key, or a prefix up " +
    "to the next slash. Bytes are those of keys and values. History is earlier versions and deleted keys, back to the " +
    "last compaction. No value is read. A pipe or a file gets exact numbers and names, with tabs between them and no headings.",
  arguments: { PREFIX: optionalArgument(utf8TextReader, "Only keys that begin with this") },
  options: {
    limit: option(
      "N",
      integerReader(1, MAX_KEY_GROUPS_TO_LIST),
      "Print this many children, and the sum of the others",
      "20",
    ),
    separator: option("TEXT", utf8TextReader, "What ends the name of a child", "/"),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 30,
  examples: ["du", "du /registry/ --limit 50", "du --separator :"],
  async run({ PREFIX, limit, separator, base64, address, timeout, dialer }) {
    const prefix = argumentBytes(PREFIX ?? "", base64).toString("latin1");
    using connection = new FrontendConnection(address, timeout, dialer);
    const query = {
      prefix,
      range: { start: "", end: null },
      containing: "",
      separator: Buffer.from(separator).toString("latin1"),
      limit,
      byName: false,
      withoutDeleted: false,
    };
    const sizes = await connection.call(SIZES_UNDER_PREFIX_RPC, query);
    const stderr = sizes.partial ? "keys that you may not read are left out" : null;
    const render = isTerminal("stdout") ? renderSizeTable : renderPipedSizes;
    return successResult(render(sizes), sizeReportJson(prefix, sizes), stderr);
  },
});

/** Returns the size and the name of each child, of the other children together, and of all. */
function namedSizes({
  children,
  others,
  otherChildren,
  total,
}: SizeBreakdownUnderPrefix): readonly { readonly size: KeyspaceSize; readonly name: string }[] {
  return [
    ...children,
    ...(otherChildren > 0 ? [{ size: others, name: `(${otherChildren} more)` }] : []),
    { size: total, name: "(total)" },
  ];
}

function renderPipedSizes(sizes: SizeBreakdownUnderPrefix): Buffer {
  const rows = namedSizes(sizes).map(({ size, name }) =>
    pipedRow([size.keys, size.bytes, size.historyBytes, name]),
  );
  return Buffer.from(rows.join(""), "latin1");
}

function renderSizeTable(sizes: SizeBreakdownUnderPrefix): string {
  return renderTable(
    ["KEYS", "BYTES".padStart(SIZE_COLUMN_WIDTH), "HISTORY", "NAME"],
    namedSizes(sizes).map(({ size, name }) => sizeRow(size, keyToText(Buffer.from(name, "latin1")))),
  );
}

const SIZE_COLUMN_WIDTH = "12.3 MB".length;

function sizeRow({ keys, bytes, historyBytes }: KeyspaceSize, name: string): readonly Cell[] {
  return [keys, ...[bytes, historyBytes].map((size) => formatSize(size).padStart(SIZE_COLUMN_WIDTH)), name];
}

function sizeReportJson(
  prefix: string,
  { revision, total, children, others, otherChildren, partial }: SizeBreakdownUnderPrefix,
): object {
  return {
    prefix: bytesToJson(prefix),
    revision,
    total: sizeJson(total),
    children: children.map(({ name, isPrefix, size }) => ({
      name: bytesToJson(name),
      isPrefix,
      ...sizeJson(size),
    })),
    others: { children: otherChildren, ...sizeJson(others) },
    partial,
  };
}

/** Orders the JSON fields like the columns of the table. */
function sizeJson({ keys, bytes, historyBytes }: KeyspaceSize): KeyspaceSize {
  return { keys, bytes, historyBytes };
}
