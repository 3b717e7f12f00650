/**
 * Keys and values as lines of JSON, which `raftkv export` writes and `raftkv import` reads:
 *
 *   {"key":"greeting","value":"hello"}
 *   {"key":"session/42","value":"alice","ttl":30}
 *
 * `ttl` is the TTL of the key's lease, in seconds. A key without a lease has no `ttl`.
 */
import { bytesToJson } from "../base/json-bytes.ts";
import {
  decodeImportRecord,
  LineError,
  MAX_IMPORTED_RECORD_BYTES,
  parseRecordJson,
  type ImportLine,
  type KeyValueRecord,
} from "./records.ts";

const NEWLINE = 0x0a;

/** Formats a record as one line of JSON, including the newline. */
export function formatLine({ key, value, ttl }: KeyValueRecord): string {
  const line = { key: bytesToJson(key), value: bytesToJson(value), ttl: ttl ?? undefined };
  return `${JSON.stringify(line)}\n`;
}

/** Yields the parsed lines of a stream in order, in batches, and skips blank lines. Throws LineError for an invalid line. */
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
      lines.push(...parseLine(bytes.subarray(start, end), number));
      start = end + 1;
    }
    yield lines;
    rest = bytes.subarray(start);
    if (rest.length > MAX_IMPORTED_RECORD_BYTES)
      throw new LineError({ number: number + 1 }, `it has more than ${MAX_IMPORTED_RECORD_BYTES} bytes`);
  }
  yield parseLine(rest, number + 1);
}

/** Parses a line into one record, or into none if the line is blank. Throws LineError. */
function parseLine(bytes: Buffer, number: number): readonly ImportLine[] {
  const record = parseRecordJson(bytes, { number });
  return record === undefined ? [] : [{ number, ...decodeImportRecord(record, { number }) }];
}
