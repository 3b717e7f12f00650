/**
 * Reads a .env file. `util.parseEnv` and dotenv are not used, because they silently skip a line that they cannot read,
 * and cut PASSWORD=a#b at the #.
 */
import { LineError } from "../records.ts";
import type { NamedValue } from "./map-file.ts";

const BLANK_OR_COMMENT = /[^\S\n]*(?:#[^\n]*)?(?:\n|$)/y;
const NAME = /[^\S\n]*(?:export[ \t]+)?([\p{L}\p{N}_./-]+)[ \t]*=/uy;
const SINGLE_QUOTED = /[ \t]*'([^']*)'/y;
/** Ends at the first quote after an even number of backslashes. A repeated alternative would fail for a long value. */
const DOUBLE_QUOTED = /[ \t]*"(.*?(?<!\\)(?:\\\\)*)"/sy;
const OPENING_QUOTE = /[ \t]*["']/y;
const REST_OF_LINE = /[^\n]*/y;
const ESCAPES: Readonly<Record<string, string>> = { n: "\n", r: "\r", t: "\t", "\n": "" };

/** Returns the values of a file whose lines end with "\n". Variables such as $HOME stay text. Throws LineError. */
export function readEnvFile(text: string): readonly NamedValue[] {
  let offset = 0;
  let currentLine = 1;
  const take = (pattern: RegExp): string | null => {
    pattern.lastIndex = offset;
    const match = pattern.exec(text);
    if (match === null) return null;
    offset = pattern.lastIndex;
    currentLine += match[0].split("\n").length - 1;
    return match[1] ?? match[0];
  };
  const values: NamedValue[] = [];
  while (offset < text.length) {
    if (take(BLANK_OR_COMMENT) !== null) continue;
    const lineNumber = currentLine;
    const fail = (problem: string): never => {
      throw new LineError({ number: lineNumber }, problem);
    };
    const name = take(NAME) ?? fail("it is not of the form NAME=value");
    const quoted = take(SINGLE_QUOTED) ?? unescape(take(DOUBLE_QUOTED));
    if (quoted === null && take(OPENING_QUOTE) !== null) fail(`the value of ${name} has no closing quote`);
    if (quoted !== null && take(BLANK_OR_COMMENT) === null)
      fail(`the value of ${name} goes on after its closing quote`);
    const value = quoted ?? withoutComment(take(REST_OF_LINE) ?? "");
    values.push({
      name: Buffer.from(name).toString("latin1"),
      value: Buffer.from(value).toString("latin1"),
      lineNumber,
    });
  }
  return values;
}

function unescape(text: string | null): string | null {
  return (
    text?.replaceAll(/\\([nrt"\\$`\n])/g, (_, character: string) => ESCAPES[character] ?? character) ?? null
  );
}

function withoutComment(text: string): string {
  return text.replace(/[ \t]#.*/s, "").replaceAll(/^[ \t]+|[ \t]+$/g, "");
}
