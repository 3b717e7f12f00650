/** Reads the keys file of a segment (engine/kv/store/value-segment.ts) without building an index. */
import type { ByteString } from "../base/byte-string.ts";
import {
  readRecordHeader,
  RECORD_HEADER_BYTES,
  type KeyRecordHeader,
  type SegmentInfo,
} from "../engine/kv/store/value-segment.ts";
import { corruptFileError } from "../engine/storage/refusal.ts";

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
