/**
 * Keys and values as lines of JSON, which `raftkv export` writes and `raftkv import` reads:
 *
 *   {"key":"greeting","value":"hello"}
 *   {"key":"session/42","value":"alice","ttl":30}
 *
 * `ttl` is in seconds. A key that has it is deleted when its lease has not been renewed for so long.
 */
import { RaftKvError } from "../../base/errors.ts";
import { bytesFromJson, bytesToJson } from "../../base/json-bytes.ts";
import type { Write } from "../../engine/kv/command.ts";
import { wrongFormat } from "../../engine/storage/refusal.ts";

export interface LineContent extends Write {
  /** null: the key has no lease. */
  readonly ttl: number | null;
}

export interface Line extends LineContent {
  /** From 1. */
  readonly number: number;
}

/** A line that cannot be imported. */
export class LineError extends RaftKvError {
  readonly lineNumber: number;

  constructor(lineNumber: number, message: string) {
    super("invalidArgument", message);
    this.lineNumber = lineNumber;
  }
}

/** Room for the largest key and value that can be configured, even if every byte is escaped. */
const MAX_LINE_BYTES = 32 * 1024 * 1024;
const NEWLINE = 0x0a;
/** Lines of this format do not name it. A later one must, in the field "format" of its first line. */
const FORMAT = 1;

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Returns the line with its newline. */
export function formatLine({ key, value, ttl }: LineContent): string {
  const line = { key: bytesToJson(key), value: bytesToJson(value), ttl: ttl ?? undefined };
  return `${JSON.stringify(line)}\n`;
}

/**
 * Yields the lines of a stream in order, several at a time, and skips empty ones. Throws LineError for a bad line after
 * it has yielded all lines before it.
 */
export async function* readLines(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<readonly Line[]> {
  let number = 0;
  let rest = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const lines: Line[] = [];
    let start = 0;
    for (let end = bytes.indexOf(NEWLINE); end !== -1; end = bytes.indexOf(NEWLINE, start)) {
      number += 1;
      const content = parseLine(bytes.subarray(start, end));
      if (typeof content === "string") {
        yield lines;
        throw new LineError(number, content);
      }
      if (content !== null) lines.push({ number, ...content });
      start = end + 1;
    }
    yield lines;
    rest = bytes.subarray(start);
    if (rest.length > MAX_LINE_BYTES)
      throw new LineError(number + 1, `it has more than ${MAX_LINE_BYTES} bytes`);
  }
  const content = parseLine(rest);
  if (typeof content === "string") throw new LineError(number + 1, content);
  if (content !== null) yield [{ number: number + 1, ...content }];
}

/** Returns null for an empty line, and for a bad one a text that says what is wrong. */
function parseLine(bytes: Buffer): LineContent | string | null {
  let parsed: unknown;
  try {
    const text = decoder.decode(bytes);
    if (text.trim() === "") return null;
    parsed = JSON.parse(text);
  } catch (error) {
    return error instanceof SyntaxError ? "it is not JSON" : "it is not UTF-8 text";
  }
  const {
    key: name,
    value: content,
    ttl = null,
    ...others
  } = Object(parsed) as Readonly<Record<string, unknown>>;
  const { format } = others;
  if (typeof format === "number" && format > FORMAT) return `it ${wrongFormat(format, FORMAT)}`;
  const [key, value] = [bytesFromJson(name), bytesFromJson(content)];
  const isTtl = ttl === null || (Number.isSafeInteger(ttl) && Number(ttl) > 0);
  if (key === null || value === null || !isTtl || Object.keys(others).length > 0) {
    return 'it is not of the form {"key":"…","value":"…"}';
  }
  return { key, value, ttl: ttl === null ? null : Number(ttl) };
}
