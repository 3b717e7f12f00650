import type { ValueName } from "../../kv/damaged-values.ts";
import { readRecordHead, RECORD_HEAD_BYTES } from "../../kv/store/value-segment.ts";

export interface KeyRecord extends ValueName {
  /** Where the value begins in the values file. */
  readonly offset: number;
}

/** Yields the records of a keys file, those of one chunk at a time. They are unchecked, and mean nothing after damage. */
export async function* keyRecordsOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<readonly KeyRecord[]> {
  let [rest, offset] = [Buffer.alloc(0), 0];
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const records: KeyRecord[] = [];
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
