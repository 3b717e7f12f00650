import type { ValueIdentity } from "../../kv/damaged-values.ts";
import { readRecordHead, RECORD_HEAD_BYTES, type RecordHead } from "../../kv/store/value-segment.ts";

export interface SegmentKeyRecord extends ValueIdentity {
  /** Where the value begins in the values file. */
  readonly offset: number;
}

/** Yields the records of a keys file, one batch per chunk. They are not verified, and are garbage after a damaged one. */
export async function* keyRecordsOf(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly SegmentKeyRecord[]> {
  let [rest, offset] = [Buffer.alloc(0), 0];
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const records: SegmentKeyRecord[] = [];
    let at = 0;
    while (at + RECORD_HEAD_BYTES <= bytes.length) {
      const { modRevision, valueLength, valueChecksum, keyLength } = readRecordHead(bytes, at);
      const end = at + RECORD_HEAD_BYTES + keyLength;
      if (end > bytes.length) break;
      const key = bytes.toString("latin1", at + RECORD_HEAD_BYTES, end);
      records.push({ key, modRevision, valueLength, valueChecksum, offset });
      [at, offset] = [end, offset + valueLength];
    }
    rest = bytes.subarray(at);
    yield records;
  }
}

/** Yields everything that looks like a record header. Ignores the length fields, so it also finds records after damage. */
export async function* plausibleHeadsOf(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly RecordHead[]> {
  let rest = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const heads: RecordHead[] = [];
    let at = 0;
    while (at + RECORD_HEAD_BYTES <= bytes.length) {
      const head = plausibleHeadAt(bytes, at);
      if (head !== null) heads.push(head);
      at += head === null ? 1 : RECORD_HEAD_BYTES;
    }
    rest = bytes.subarray(at);
    yield heads;
  }
}

function plausibleHeadAt(bytes: Buffer, at: number): RecordHead | null {
  const modRevision = bytes.readDoubleLE(at);
  if (!Number.isSafeInteger(modRevision) || modRevision < 1) return null;
  const head = readRecordHead(bytes, at);
  return Number.isSafeInteger(head.createRevision) && Number.isSafeInteger(head.version) ? head : null;
}
