import { coloured } from "./terminal.ts";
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
