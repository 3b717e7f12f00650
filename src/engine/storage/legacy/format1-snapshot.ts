/**
 * A snapshot or backup of format 1 is a JSON array with one element on each line:
 *
 *   [["<crc>",{"snapshot":1,"clusterId":"…","index":812,"term":7,"servers":[0,1,2]}]
 *   ,["<crc>",{"retryCapacity":65536,"sessionCapacity":1024,"expiredSessions":0}]
 *   ,["<crc>",{"data":["k1","v1"]}]
 *   ,["<crc>",{"requests":["1/9","<fingerprint>",44]}]
 *   ,["<crc>",{"routedCalls":["4/7",45]}]
 *   ,["<crc>",{"sessions":["4",7,7,0,0,45]}]        router id, the four fields of a `Session`, log index
 *   ,["<crc>",{"end":{"sections":5,"checksum":"<CRC-32 of all lines before this one>"}}]
 *   ]
 *
 * It is converted to sections of format 4, with every key at revision 1. Routed calls and sessions are not converted,
 * because their frontends have stopped. They are read only to detect duplicate writes in the log after the snapshot.
 */
import { crc32 } from "node:zlib";
import { KvStateLoader } from "../../kv/state/kv-state-loader.ts";
import { LEGACY_FINGERPRINT_PREFIX } from "../../kv/retries/retry-window.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corruptFileError, wrongFormatError } from "../refusal.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../server-files.ts";
import { readFileInChunks, readLinesWithOffsets } from "../snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../storage.ts";
import { checksumText } from "../text-record.ts";
import { textToByteString, splitIntoRows } from "./format1-entry.ts";
import { Format1DuplicateFilter } from "./format1-retries.ts";
import { membersOf, parseJsonObjectOrEmpty } from "./format1-state.ts";
import { snapshotInfoOf } from "../snapshot/snapshot-stream.ts";
import type { SizeAndChecksum } from "../../kv/store/value-segment.ts";
import { lazyZodSchema, zod, type InferShape } from "../../../base/shapes/lazy-shape.ts";

const FIRST_LINE_PREFIX = '[["';
const LINE_PREFIX_BYTES = ',["00000000",'.length;
const LINE_SUFFIX = "]\n";

const headerShape = lazyZodSchema((z) =>
  z.object({
    clusterId: z.string(),
    index: z.int().min(1),
    term: z.int().min(1),
    servers: z.array(z.int()).optional(),
    members: z.array(z.object({ id: z.int(), address: z.string(), voter: z.boolean() })).optional(),
  }),
);
const scalarArrayShape = lazyZodSchema((z) => z.array(z.union([z.string(), z.int()])));
const snapshotSectionShape = lazyZodSchema((z) =>
  z
    .strictObject({
      retryCapacity: z.int().min(1),
      sessionCapacity: z.int().min(1),
      expiredSessions: z.int(),
      data: z.array(z.string()).refine(({ length }) => length % 2 === 0),
      requests: scalarArrayShape(),
      routedCalls: scalarArrayShape(),
      sessions: scalarArrayShape(),
    })
    .partial(),
);

export async function isFormat1Snapshot(fs: FileSystem, path: string): Promise<boolean> {
  for await (const chunk of readFileInChunks(fs, path))
    return Buffer.from(chunk.subarray(0, FIRST_LINE_PREFIX.length)).toString() === FIRST_LINE_PREFIX;
  return false;
}

/** Reads and verifies a format 1 snapshot. Rejects with the same errors as `readSnapshotFile`. */
export async function readFormat1Snapshot(
  fs: FileSystem,
  path: string,
): Promise<{ readonly content: SnapshotContent; readonly retries: Format1DuplicateFilter }> {
  let begun = null as {
    readonly header: InferShape<typeof headerShape>;
    readonly loader: KvStateLoader;
  } | null;
  let retries = new Format1DuplicateFilter();
  const file = await readHeaderAndSections(fs, path, (fields, offset) => {
    if (begun === null) {
      const header = decodeHeader(path, fields);
      begun = { header, loader: new KvStateLoader(header.index) };
      return;
    }
    const section = snapshotSectionShape().safeParse(fields).data;
    if (section === undefined) throw corruptFileError(path, offset, "not a section of a state");
    const { retryCapacity, sessionCapacity, expiredSessions } = section;
    if (retryCapacity !== undefined)
      retries = new Format1DuplicateFilter(retryCapacity, sessionCapacity, expiredSessions);
    loadRetryState(retries, section);
    for (const converted of convertSectionToCurrentFormat(section)) {
      const wrong = begun.loader.loadSectionOrReturnError(JSON.stringify(converted));
      if (wrong !== null) throw corruptFileError(path, offset, wrong);
    }
  });
  const state = begun?.loader.finish() ?? null;
  if (begun === null || state === null) throw corruptFileError(path, null, "the state is not complete");
  const { clusterId, index, term } = begun.header;
  const info = snapshotInfoOf({ index, term }, file, []);
  return {
    content: {
      clusterId,
      info,
      configuration: membersOf(begun.header),
      state,
      segmentList: null,
      fileSizeAndChecksum: file,
    },
    retries,
  };
}

function decodeHeader(path: string, fields: object): InferShape<typeof headerShape> {
  const format = zod().object({ snapshot: zod().int() }).safeParse(fields).data?.snapshot ?? 1;
  if (format !== 1) throw wrongFormatError(path, format, CLUSTER_V1_FILE_FORMAT);
  const header = headerShape().safeParse(fields).data;
  if (header === undefined) throw corruptFileError(path, 0, "this is not the header of a snapshot");
  return header;
}

function* convertSectionToCurrentFormat({
  retryCapacity,
  data,
  requests,
}: InferShape<typeof snapshotSectionShape>): Generator<object> {
  if (retryCapacity !== undefined) yield* [{ retryCapacity }, { revisions: [1, 0] }];
  if (data !== undefined)
    yield {
      keys: splitIntoRows(2, data).flatMap(([key = "", value = ""]) => [
        textToByteString(key),
        textToByteString(value),
        1,
        1,
        1,
        0,
      ]),
    };
  if (requests !== undefined)
    yield {
      requests: requests.map((value, at) => (at % 3 === 1 ? `${LEGACY_FINGERPRINT_PREFIX}${value}` : value)),
    };
}

function loadRetryState(
  retries: Format1DuplicateFilter,
  { requests = [], routedCalls = [], sessions = [] }: InferShape<typeof snapshotSectionShape>,
): void {
  for (const [name, fingerprint] of splitIntoRows(3, requests))
    retries.requestFingerprints.set(`${name}`, `${LEGACY_FINGERPRINT_PREFIX}${fingerprint}`);
  for (const [name] of splitIntoRows(2, routedCalls)) retries.appliedCalls.set(`${name}`, `${name}`);
  for (const [name, ...numbers] of splitIntoRows(6, sessions)) {
    const [pending = 0, released = 0, forgotten = 0, opener = 0] = numbers.map(Number);
    retries.sessions.set(`${name}`, {
      lowestPendingCall: pending,
      lowestRetainedCall: released,
      highestEvictedCall: forgotten,
      firstCallNumber: opener,
    });
  }
}

/** Calls `onElement` for the header and each section. */
async function readHeaderAndSections(
  fs: FileSystem,
  path: string,
  onElement: (fields: object, offset: number) => void,
): Promise<SizeAndChecksum> {
  let [elements, checksum, totalBytes] = [0, 0, 0];
  let expected: "element" | "closing" | "nothing" = "element";
  for await (const { offset, line } of readLinesWithOffsets(path, readFileInChunks(fs, path))) {
    if (expected === "element") {
      const json = decodeLine(path, line, offset);
      const end = { sections: elements - 1, checksum: checksumText(checksum) };
      if (!json.startsWith('{"end":')) onElement(parseJsonObjectOrEmpty(json), offset);
      else if (json === JSON.stringify({ end })) expected = "closing";
      else throw corruptFileError(path, offset, "lines before this one are missing, repeated or swapped");
      elements += 1;
    } else if (expected === "closing" && line.toString() === LINE_SUFFIX) expected = "nothing";
    else throw corruptFileError(path, offset, "the file should end here");
    checksum = crc32(line, checksum);
    totalBytes += line.length;
  }
  if (expected !== "nothing") throw corruptFileError(path, null, "the file is empty or cut short");
  return { size: totalBytes, checksum };
}

function decodeLine(path: string, line: Buffer, offset: number): string {
  const json = line.subarray(LINE_PREFIX_BYTES, -LINE_SUFFIX.length);
  const frame = line.toString("latin1", 0, LINE_PREFIX_BYTES) + line.subarray(-LINE_SUFFIX.length).toString();
  if (frame === `${offset === 0 ? FIRST_LINE_PREFIX : ',["'}${checksumText(crc32(json))}",${LINE_SUFFIX}`)
    return json.toString();
  throw corruptFileError(path, offset, "this line is damaged");
}
