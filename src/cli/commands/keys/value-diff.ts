/** Shows how a value changes, for the plan of `raftkv apply`. */
import type * as Diff from "diff";
import { decodeUtf8OrNull, type ByteString } from "../../../base/byte-string.ts";
import { pluralize } from "../../../base/format.ts";

const CONTEXT_LINES = 3;
/** A diff takes quadratic time. If more lines than this differ, the whole value is shown as replaced. */
const MAX_EDITED_LINES = 2000;

/** Returns the lines of a unified diff, or the sizes of values that are not text. null is a key that does not exist. */
export function diffValues(before: ByteString | null, after: ByteString | null): readonly string[] {
  const [oldText, newText] = [textOf(before ?? ""), textOf(after ?? "")];
  if (oldText === null || newText === null) return [...summary("-", before), ...summary("+", after)];
  if (!before || !after)
    return [
      ...(before ? markLines("-", oldText) : summary("-", before)),
      ...(after ? markLines("+", newText) : summary("+", after)),
    ];
  const { structuredPatch } = require("diff") as typeof Diff;
  const options = { context: CONTEXT_LINES, maxEditLength: MAX_EDITED_LINES };
  const hunks = structuredPatch("", "", oldText, newText, "", "", options)?.hunks;
  if (hunks === undefined) return [...markLines("-", oldText), ...markLines("+", newText)];
  // Most values have no last newline, so mention it only if it is what changes.
  const showsLastNewline = oldText.endsWith("\n") !== newText.endsWith("\n");
  return hunks
    .flatMap(({ oldStart, lines }) => (oldStart > 1 ? [`@@ line ${oldStart}`].concat(lines) : lines))
    .filter((line) => showsLastNewline || !line.startsWith("\\"));
}

function textOf(value: ByteString): string | null {
  const text = decodeUtf8OrNull(value);
  return text === null || text.includes("\0") || !text.isWellFormed() ? null : text;
}

function summary(mark: string, value: ByteString | null): readonly string[] {
  if (value === null) return [];
  const kind = textOf(value) === null ? "binary" : "text";
  return [`${mark}(${value === "" ? "empty" : `${kind}, ${pluralize(value.length, "byte")}`})`];
}

function markLines(mark: string, text: string): readonly string[] {
  return text
    .replace(/\n$/, "")
    .split("\n")
    .map((line) => mark + line);
}
