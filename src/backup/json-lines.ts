/**
 * Keys and values as lines of JSON, which `raftkv export` writes and `raftkv import` reads:
 *
 *   {"key":"greeting","value":"hello"}
 *   {"key":"session/42","value":"alice","ttl":30}
 *
 * `ttl` is in seconds. A key that has it is deleted when its lease has not been renewed for so long.
 */
import { bytesToJson } from "../base/json-bytes.ts";
import {
  decodeImportRecord,
  LineError,
  MAX_RECORD_BYTES,
  parseRecordJson,
  type ImportLine,
  type LineContent,
} from "./records.ts";

const NEWLINE = 0x0a;

/** Returns the line with its newline. */
export function formatLine({ key, value, ttl }: LineContent): string {
  const line = { key: bytesToJson(key), value: bytesToJson(value), ttl: ttl ?? undefined };
  return `${JSON.stringify(line)}\n`;
}

/**
 * Yields the lines of a stream in order, several at a time, and skips empty ones. Throws LineError for a bad line after
 * it has yielded all lines before it.
 */
export async function* readJsonLines(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly ImportLine[]> {
  let number = 0;
  let rest = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const lines: ImportLine[] = [];
    let start = 0;
    for (let end = bytes.indexOf(NEWLINE); end !== -1; end = bytes.indexOf(NEWLINE, start)) {
      number += 1;
      try {
        lines.push(...parseLine(bytes.subarray(start, end), number));
      } catch (error) {
        yield lines;
        throw error;
      }
      start = end + 1;
    }
    yield lines;
    rest = bytes.subarray(start);
    if (rest.length > MAX_RECORD_BYTES)
      throw new LineError({ number: number + 1 }, `it has more than ${MAX_RECORD_BYTES} bytes`);
  }
  yield parseLine(rest, number + 1);
}

/** Parses a line into one record, or into none if the line is blank. Throws LineError. */
function parseLine(bytes: Buffer, number: number): readonly ImportLine[] {
  const record = parseRecordJson(bytes, { number });
  return record === undefined ? [] : [{ number, ...decodeImportRecord(record, { number }) }];
}
