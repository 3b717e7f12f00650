/**
 * Streams the input file of `raftkv import` or `apply`, and splits it into key-value records (records.ts). The file has one record on
 * each line, or else consists of any number of the following JSON values, with any white space:
 *
 *   {"header":{…},"kvs":[RECORD,…],"count":2}   etcdctl get -w json
 *   [RECORD,…]                                  consul kv export
 *   RECORD                                      as jq prints it
 */
import { RaftKvError } from "../base/errors.ts";
import { getBOMEncoding } from "../base/text-encoding.ts";
import { MAX_TTL_SECONDS } from "../engine/kv/leases.ts";
import { JsonCursor } from "./json-cursor.ts";
import { readJsonLines } from "./json-lines.ts";
import { decodeImportRecord, LineError, type ImportLine } from "./records.ts";

/** How much of the file's start is examined to detect its format: enough for the first field name of a JSON object. */
const FORMAT_DETECTION_BYTES = 128;
const ETCD_RESPONSE_START_PATTERN = /^\s*\{\s*"(?:header|kvs|count|more)"/;
const JSON_DOCUMENT_START_PATTERN = /^\s*(?:\[|\{\s*\n)/;
const UTF8_BOM_BYTES = 3;

/** `lacksKeys` is set if the file itself says that it has only some of the keys. */
type Warn = (warning: string, lacksKeys?: boolean) => void;

/**
 * Yields the file's records in order, in batches. At the end, calls `warn` about data that could not be imported, such
 * as Consul's flags. Throws LineError for an invalid record.
 */
export async function* readImportFile(
  file: AsyncIterable<Uint8Array>,
  warn: Warn,
): AsyncGenerator<readonly ImportLine[]> {
  const { head, chunks } = await peekStreamStart(transcodeToUtf8(file));
  const isLines = ![ETCD_RESPONSE_START_PATTERN, JSON_DOCUMENT_START_PATTERN].some((form) =>
    form.test(head.toString()),
  );
  let flagged = 0;
  const values = new ValuePresence();
  for await (const lines of isLines
    ? readJsonLines(chunks)
    : readTopLevelValues(new JsonCursor(chunks), warn)) {
    for (const line of lines) requireWritable(line);
    values.note(lines);
    flagged += lines.filter(({ hasConsulFlags }) => hasConsulFlags === true).length;
    yield lines;
  }
  values.requireSome();
  if (flagged > 0) warn(`keys whose Consul flags were dropped: ${flagged}`);
}

function requireWritable(line: ImportLine): void {
  if (line.key === "") throw new LineError(line, 'the field "key" is empty: a key needs at least one byte');
  if ((line.ttl ?? 0) > MAX_TTL_SECONDS)
    throw new LineError(line, `the field "ttl" is ${line.ttl}: expected at most ${MAX_TTL_SECONDS} seconds`);
}

/** Recognizes a dump of keys without values. etcd also omits an empty value, so only the whole dump tells. */
class ValuePresence {
  #firstWithoutValue: ImportLine | undefined;
  #hasSeenValue = false;

  note(lines: readonly ImportLine[]): void {
    // A key with a lease is never written, and that of a lock has no value.
    this.#firstWithoutValue ??= lines.find(
      (line) => line.lacksValue === true && line.hasLeaseWithoutTtl !== true,
    );
    this.#hasSeenValue ||= lines.some(({ lacksValue }) => lacksValue !== true);
  }

  requireSome(): void {
    if (this.#hasSeenValue || this.#firstWithoutValue === undefined) return;
    throw new LineError(
      this.#firstWithoutValue,
      'no key has a value, as in the output of --keys-only. If all values are really empty, use "raftkv export --prefix"',
    );
  }
}

async function* readTopLevelValues(cursor: JsonCursor, warn: Warn): AsyncGenerator<readonly ImportLine[]> {
  for (
    let head = await cursor.skipWhitespaceAndPeek(FORMAT_DETECTION_BYTES);
    head !== "";
    head = await cursor.skipWhitespaceAndPeek(FORMAT_DETECTION_BYTES)
  ) {
    if (head.startsWith("[")) yield* readArray(cursor, "");
    else if (ETCD_RESPONSE_START_PATTERN.test(head)) yield* readEtcdResponse(cursor, warn);
    else yield [await readRecord(cursor)];
  }
}

async function* readEtcdResponse(cursor: JsonCursor, warn: Warn): AsyncGenerator<readonly ImportLine[]> {
  let [found, counted] = [0, 0];
  const values = new ValuePresence();
  await cursor.expect("{");
  do {
    const { value: name } = await cursor.readValue();
    await cursor.expect(":");
    if (name === "kvs") {
      for await (const lines of readArray(cursor, name)) {
        found += lines.length;
        values.note(lines);
        yield lines;
      }
    } else if (name === "count") counted = Number((await cursor.readValue(name)).value);
    else await cursor.readValue();
  } while ((await cursor.expect(",", "}")) === ",");
  values.requireSome();
  if (counted > found) warn(`the file has only ${found} of the ${counted} keys that etcd has counted`, true);
}

async function* readArray(cursor: JsonCursor, name: string): AsyncGenerator<readonly ImportLine[]> {
  let count = 0;
  await cursor.expect("[");
  if (await cursor.consumeIfNext("]")) return;
  do yield [await readRecord(cursor, `${name}[${count++}]`)];
  while ((await cursor.expect(",", "]")) === ",");
}

async function readRecord(cursor: JsonCursor, path?: string): Promise<ImportLine> {
  const { value, place } = await cursor.readValue(path);
  return { ...place, ...decodeImportRecord(value, place) };
}

/** Yields the file in UTF-8, without a byte order mark. */
async function* transcodeToUtf8(file: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const { head, chunks } = await peekStreamStart(file);
  const encoding = getBOMEncoding(head);
  // UTF-8 is validated record by record, so that an error can name its line.
  if (encoding === null || encoding === "utf-8") {
    let skipped = encoding === null ? 0 : UTF8_BOM_BYTES;
    for await (const chunk of chunks) {
      yield chunk.subarray(skipped);
      skipped = 0;
    }
    return;
  }
  const decoder = new TextDecoder(encoding, { fatal: true });
  const decode = (chunk?: Uint8Array): Buffer => {
    try {
      return Buffer.from(decoder.decode(chunk, { stream: chunk !== undefined }));
    } catch (cause) {
      throw new RaftKvError("invalidArgument", "it begins like UTF-16 text, but is not", { cause });
    }
  };
  for await (const chunk of chunks) yield decode(chunk);
  yield decode();
}

/**
 * Reads at least FORMAT_DETECTION_BYTES from the stream, if it is that long. Returns these bytes as `head`, and the
 * whole stream, including `head`, as `chunks`.
 */
async function peekStreamStart(
  stream: AsyncIterable<Uint8Array>,
): Promise<{ readonly head: Buffer; readonly chunks: AsyncIterable<Uint8Array> }> {
  const rest = (async function* (): AsyncGenerator<Uint8Array> {
    yield* stream;
  })();
  let head = Buffer.alloc(0);
  while (head.length < FORMAT_DETECTION_BYTES) {
    const { done, value } = await rest.next();
    if (done === true) break;
    head = Buffer.concat([head, value]);
  }
  async function* chunks(): AsyncGenerator<Uint8Array> {
    yield head;
    yield* rest;
  }
  return { head, chunks: chunks() };
}
