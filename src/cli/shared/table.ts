/** Tables for terminals, and plain rows for pipes and files. */
import type { TextParts } from "../../backup/text-chunks.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { isTerminal } from "../../base/observability/is-terminal.ts";
import { coloured, printAll, printData } from "./terminal.ts";
import { escapeUnprintable } from "../../base/observability/printable.ts";

/** A table cell. null is shown as "-", and columns with numbers are aligned to the right. */
export type Cell =
  string | number | null | { readonly text: string; readonly colour: "green" | "red" | "yellow" };

/** Cells longer than this do not widen their column. Otherwise one key of a megabyte would pad every line to that length. */
const MAX_COLUMN_WIDTH = 200;

/** Returns a table for stdout, coloured if that is a terminal. Each row is one line. */
export function renderTable(headings: readonly string[], rows: readonly (readonly Cell[])[]): string {
  return Array.from(tableLines(headings, rows)).join("\n");
}

/** Yields the lines of renderTable, without newlines. */
export function* tableLines(
  headings: readonly string[],
  rows: readonly (readonly Cell[])[],
): Generator<string> {
  const layout = new TableLayout(headings);
  for (const row of rows) layout.widenToFit(row);
  yield layout.headingLine();
  for (const row of rows) yield layout.formatRow(row);
}

interface Column {
  width: number;
  isNumeric: boolean;
}

/** The widths and alignment of a table's columns. Rows are not stored, so a large table can be streamed. */
export class TableLayout {
  readonly #headings: readonly string[];
  readonly #columns: readonly Column[];

  constructor(headings: readonly string[]) {
    this.#headings = headings;
    this.#columns = headings.map((heading) => ({ width: heading.length, isNumeric: false }));
  }

  /** Widens the columns for a row. */
  widenToFit(cells: readonly Cell[]): void {
    for (const [at, column] of this.#columns.entries()) {
      const cell = cells[at] ?? null;
      const { length } = uncolouredCellText(cell);
      if (length <= MAX_COLUMN_WIDTH) column.width = Math.max(column.width, length);
      column.isNumeric ||= typeof cell === "number";
    }
  }

  headingLine(): string {
    return this.formatRow(this.#headings);
  }

  formatRow(cells: readonly Cell[]): string {
    return this.#columns
      .map(({ width, isNumeric }, at) => {
        const cell = cells[at] ?? null;
        const text = isNumeric
          ? uncolouredCellText(cell).padStart(width)
          : uncolouredCellText(cell).padEnd(width);
        return typeof cell === "object" && cell !== null ? coloured(cell.colour, text) : text;
      })
      .join("  ")
      .trimEnd();
  }
}

function uncolouredCellText(cell: Cell): string {
  if (cell === null) return "-";
  return escapeUnprintable(typeof cell === "object" ? cell.text : String(cell));
}

/** Returns a line with tabs between the fields, and all bytes unchanged. */
export function pipedRow(fields: readonly (ByteString | number | bigint)[]): ByteString {
  return `${fields.join("\t")}\n`;
}

/** Prints the results of `pipedRow`, as `printAll` does. */
export function printPipedRows(rows: TextParts): Promise<void> {
  return printAll(rows, (chunk) => printData(Buffer.from(chunk, "latin1")));
}

/** Returns a table with one column for a terminal, and otherwise only the names. They are escaped, so that each is one line. */
export function renderNames(heading: string, names: readonly string[]): string | Uint8Array {
  if (!isTerminal("stdout")) return Buffer.from(names.map((name) => `${escapeUnprintable(name)}\n`).join(""));
  return renderTable(
    [heading],
    names.map((name) => [name]),
  );
}
