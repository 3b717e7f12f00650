/**
 * Before a member deletes the files that it has set aside, it verifies every value of its checkpoint (rule P15). File
 * checksums are not enough, because a segment may have been written with an already damaged value (rule G11).
 */
import { isIntactCopy, type ValueIdentity } from "../../kv/damaged-values.ts";
import type { SizeAndChecksum, SegmentInfo } from "../../kv/store/value-segment.ts";
import { segmentFileName } from "../server-files.ts";
import { loadSnapshot } from "../snapshot/snapshot-file.ts";
import { decodeStateFile } from "../state-file.ts";
import { ChecksumVerifier } from "../values/segment-reading.ts";
import {
  readSourceChunks,
  readFileAsFarAsPossible,
  STATE_FILE_NAME_FOR_CHUNK_READER,
  type FileChunkReader,
} from "./file-source.ts";
import { isDeadRecord, decodeKeyRecords } from "./key-records.ts";

/**
 * Resolves to the damaged values of the first segment that has any, or to an empty list if the checkpoint is intact.
 * Rejects with RaftKvError if anything other than a value is damaged, or if a file is replaced during the check. Intact
 * segments are added to `verifiedSegments`, so that a retry can skip them.
 */
export async function findDamagedValues(
  source: FileChunkReader,
  verifiedSegments: Set<string> = new Set(),
): Promise<readonly ValueIdentity[]> {
  const { snapshot, segments: numbers = [] } = decodeStateFile(
    STATE_FILE_NAME_FOR_CHUNK_READER,
    await readFileAsFarAsPossible(source, STATE_FILE_NAME_FOR_CHUNK_READER),
  );
  if (snapshot === null) return [];
  const { segmentList } = await loadSnapshot(snapshot, readSourceChunks(source, snapshot));
  for (const [at, info] of (segmentList?.segments ?? []).entries()) {
    const number = numbers[at] ?? 0;
    const id = `${number} ${info.keys.checksum} ${info.values.checksum}`;
    const damaged = verifiedSegments.has(id) ? [] : await findDamagedValuesInSegment(source, number, info);
    if (damaged.length > 0) return damaged;
    verifiedSegments.add(id);
  }
  return [];
}

async function findDamagedValuesInSegment(
  source: FileChunkReader,
  number: number,
  info: SegmentInfo,
): Promise<readonly ValueIdentity[]> {
  const values = readSourceChunks(source, segmentFileName(number, "values"));
  const damaged: ValueIdentity[] = [];
  let [unchecked, record] = [Buffer.alloc(0), 0];
  for await (const records of decodeKeyRecords(
    readVerifiedChunks(source, segmentFileName(number, "keys"), info.keys),
  )) {
    for (const name of records) {
      while (unchecked.length < name.valueLength) {
        const next = await values.next();
        if (next.done === true) break;
        unchecked = Buffer.concat([unchecked, next.value]);
      }
      if (!isDeadRecord(info, record) && !isIntactCopy(name, unchecked.subarray(0, name.valueLength)))
        damaged.push(name);
      [unchecked, record] = [unchecked.subarray(name.valueLength), record + 1];
    }
  }
  return damaged;
}

/** Yields a file's chunks. Throws if its size or checksum differs from `sum`. */
async function* readVerifiedChunks(
  source: FileChunkReader,
  name: string,
  sum: SizeAndChecksum,
): AsyncGenerator<Uint8Array> {
  for (const check = new ChecksumVerifier(name, sum); check.remainingBytes > 0;) {
    const chunk = (await source(name, check.consumedBytes)).subarray(0, check.remainingBytes);
    check.addChunk(chunk);
    yield chunk;
  }
}
