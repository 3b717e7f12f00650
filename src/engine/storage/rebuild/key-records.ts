/** Reads the keys file of a segment (engine/kv/store/value-segment.ts) without building an index. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { ValueIdentity } from "../../kv/damaged-values.ts";
import {
  readRecordHeader,
  RECORD_HEADER_BYTES,
  type KeyRecordHeader,
  type SegmentInfo,
} from "../../kv/store/value-segment.ts";
import { corruptFileError } from "../refusal.ts";

export interface StreamedKeyRecord {
  readonly header: KeyRecordHeader;
  readonly key: ByteString;
}

/**
 * Parses a segment's keys file, and yields one batch of records per chunk. If a key or value is longer than
 * `maxFieldBytes`, yields all earlier records and then throws RaftKvError "corruption".
 */
export async function* parseSegmentKeysFile(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
  maxFieldBytes: number = Infinity,
): AsyncGenerator<readonly StreamedKeyRecord[]> {
  let rest = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const records: StreamedKeyRecord[] = [];
    let at = 0;
    while (at + RECORD_HEADER_BYTES <= bytes.length) {
      const head = readRecordHeader(bytes, at);
      if (Math.max(head.keyLength, head.valueLength) > maxFieldBytes) {
        yield records;
        throw corruptFileError(path, null, "a record is damaged");
      }
      const end = at + RECORD_HEADER_BYTES + head.keyLength;
      if (end > bytes.length) break;
      records.push({ header: head, key: bytes.toString("latin1", at + RECORD_HEADER_BYTES, end) });
      at = end;
    }
    yield records;
    rest = bytes.subarray(at);
  }
}

export function isDeadRecord({ deadRecordBitmap }: SegmentInfo, record: number): boolean {
  return ((deadRecordBitmap[record >>> 3] ?? 0) & (1 << (record & 7))) !== 0;
}

export interface SegmentKeyRecord extends ValueIdentity {
  /** Where the value begins in the values file. */
  readonly offsetInValuesFile: number;
}

/**
 * Yields the records of a keys file, one batch per chunk. Nothing is verified, so the records that follow any damage
 * may be garbage.
 */
export async function* decodeKeyRecords(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly SegmentKeyRecord[]> {
  let nextOffset = 0;
  for await (const records of parseSegmentKeysFile("", chunks))
    yield records.map(({ key, header: { modRevision, valueLength, valueChecksum } }) => {
      const offsetInValuesFile = nextOffset;
      nextOffset += valueLength;
      return { key, modRevision, valueLength, valueChecksum, offsetInValuesFile };
    });
}

/** Yields everything that looks like a record header. Ignores the length fields, so it also finds records after damage. */
export async function* scanForRecordHeaders(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly KeyRecordHeader[]> {
  let rest = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const heads: KeyRecordHeader[] = [];
    let at = 0;
    while (at + RECORD_HEADER_BYTES <= bytes.length) {
      const head = tryReadRecordHeader(bytes, at);
      if (head !== null) heads.push(head);
      at += head === null ? 1 : RECORD_HEADER_BYTES;
    }
    rest = bytes.subarray(at);
    yield heads;
  }
}

function tryReadRecordHeader(bytes: Buffer, at: number): KeyRecordHeader | null {
  const modRevision = bytes.readDoubleLE(at);
  if (!Number.isSafeInteger(modRevision) || modRevision < 1) return null;
  const head = readRecordHeader(bytes, at);
  return Number.isSafeInteger(head.createRevision) && Number.isSafeInteger(head.version) ? head : null;
}
