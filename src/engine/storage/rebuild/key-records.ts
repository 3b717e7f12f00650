import type { ValueIdentity } from "../../kv/damaged-values.ts";
import { readRecordHeader, RECORD_HEADER_BYTES, type KeyRecordHeader } from "../../kv/store/value-segment.ts";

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
  let [rest, offset] = [Buffer.alloc(0), 0];
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const records: SegmentKeyRecord[] = [];
    let at = 0;
    while (at + RECORD_HEADER_BYTES <= bytes.length) {
      const { modRevision, valueLength, valueChecksum, keyLength } = readRecordHeader(bytes, at);
      const end = at + RECORD_HEADER_BYTES + keyLength;
      if (end > bytes.length) break;
      const key = bytes.toString("latin1", at + RECORD_HEADER_BYTES, end);
      records.push({ key, modRevision, valueLength, valueChecksum, offsetInValuesFile: offset });
      [at, offset] = [end, offset + valueLength];
    }
    rest = bytes.subarray(at);
    yield records;
  }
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
