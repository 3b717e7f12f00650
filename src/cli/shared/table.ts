import { coloured } from "./terminal.ts";
import { printable } from "../../base/observability/printable.ts";

/** null is shown as "-". Columns with numbers are aligned to the right. */
export type Cell =
  string | number | null | { readonly text: string; readonly colour: "green" | "red" | "yellow" };

/** Longer cells do not widen their column. One key of a megabyte would add as much to every line. */
const MAX_WIDTH = 200;

/** Returns a table for stdout, coloured if that is a terminal. Each row is one line. */
export function renderTable(headings: readonly string[], rows: readonly (readonly Cell[])[]): string {
  const columns = headings.map((heading, at) => {
    const cells = rows.map((row) => row[at] ?? null);
    return {
      width: cells
        .map((cell) => plain(cell).length)
        .reduce((width, length) => (length > MAX_WIDTH ? width : Math.max(width, length)), heading.length),
      isNumeric: cells.some((cell) => typeof cell === "number"),
    };
  });
  const line = (cells: readonly Cell[]) =>
    columns
      .map(({ width, isNumeric }, at) => {
        const cell = cells[at] ?? null;
        const text = isNumeric ? plain(cell).padStart(width) : plain(cell).padEnd(width);
        return typeof cell === "object" && cell !== null ? coloured(cell.colour, text) : text;
      })
      .join("  ")
      .trimEnd();
  return [line(headings), ...rows.map(line)].join("\n");
}

function plain(cell: Cell): string {
  if (cell === null) return "-";
  return printable(typeof cell === "object" ? cell.text : String(cell));
}
