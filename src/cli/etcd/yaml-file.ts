/** Reads YAML as leniently as etcd's Go library, which accepts some files that violate the standard. */
import { readFileSync } from "node:fs";
import { decodeTextFile } from "../../base/text-encoding.ts";

/** Matches the text before the first YAML document: directives, comments, empty lines and an optional "---". */
const YAML_PREAMBLE_PATTERN = /^(?:(?:%.*|[ \t]*(?:#.*)?)\n)*(?:---(?=\s|$))?/;
const DOCUMENT_END = /^(?:---|\.\.\.)(?=\s|$)/m;

/**
 * Matches the start of a line that continues a bracketed list or a quoted string: any line that is not a key, a list
 * item or a comment.
 */
const CONTINUATION_LINE_START = /^(?![ \t]*(?:#|-\s|$)|---|%|.*:(?:\s|$))/gm;
const CONTINUATION_INDENT = " ".repeat(64);
const QUOTE_BEFORE_COMMENT = /^([^"'#\n]*(?:"[^"\n]*"|'[^'\n]*'))#/gm;

/** How many lines are searched to locate a syntax error. The search is slow, because it parses the text again for each line. */
const MAX_LINES_TO_SCAN_FOR_SYNTAX_ERROR = 2000;

/** Returns the first document. Throws if the file cannot be read or is not YAML. */
export function readYamlFile(path: string): unknown {
  const text = firstDocument(decodeTextFile(readFileSync(path)).replaceAll(/\r\n?/g, "\n"));
  try {
    return parseLeniently(text);
  } catch (cause) {
    const line = lineOfError(text);
    throw line === null ? cause : new Error(`line ${line}: ${Object(cause).message}`, { cause });
  }
}

function parseLeniently(text: string): unknown {
  try {
    return Bun.YAML.parse(text);
  } catch {
    return Bun.YAML.parse(
      text.replaceAll(CONTINUATION_LINE_START, CONTINUATION_INDENT).replaceAll(QUOTE_BEFORE_COMMENT, "$1 #"),
    );
  }
}

/**
 * Returns the line number of a syntax error, which Bun does not report, by finding the longest prefix that parses.
 * Returns null if the error lies beyond MAX_LINES_TO_SCAN_FOR_SYNTAX_ERROR.
 */
function lineOfError(text: string): number | null {
  const lines = text.trimEnd().split("\n");
  // A prefix of a JSON file has unclosed brackets, so it does not parse by itself. Try several ways of closing them.
  const endings = text.trimStart().startsWith("{") ? ["", "}", "}}", "]}", "]}}"] : [""];
  let good = Math.min(lines.length - 1, MAX_LINES_TO_SCAN_FOR_SYNTAX_ERROR);
  while (good > 0 && !endings.some((end) => isYaml([...lines.slice(0, good), end].join("\n")))) good -= 1;
  return good === MAX_LINES_TO_SCAN_FOR_SYNTAX_ERROR ? null : good + 1;
}

function isYaml(text: string): boolean {
  try {
    parseLeniently(text);
    return true;
  } catch {
    return false;
  }
}

function firstDocument(text: string): string {
  const start = YAML_PREAMBLE_PATTERN.exec(text)?.[0].length ?? 0;
  const length = text.slice(start).search(DOCUMENT_END);
  return length < 0 ? text : text.slice(0, start + length);
}
