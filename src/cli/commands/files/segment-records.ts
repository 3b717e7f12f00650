/** Decodes the records of a segment (engine/kv/store/value-segment.ts) for `raftkv inspect`. */
import { basename, dirname } from "node:path";
import { crc32 } from "node:zlib";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { parseStamp } from "../../../engine/kv/history/author.ts";
import { StampBlock } from "../../../engine/kv/store/stamp-block.ts";
import { holdsRevisionStampBlock } from "../../../engine/kv/store/stamps.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import {
  isDeadRecord,
  parseSegmentKeysFile,
  type StreamedKeyRecord,
} from "../../../engine/storage/rebuild/key-records.ts";
import { findCurrentCheckpoint } from "../../../backup/inspection.ts";
import { corruptFileError } from "../../../engine/storage/refusal.ts";
import { openFileFromOffset, verifyFileChecksum } from "../../../engine/storage/values/segment-reading.ts";
import { readFileInChunks } from "../../../engine/storage/snapshot/snapshot-file.ts";
import { isStagedStandbyChunk } from "../../../engine/kv/standby/staged-parts.ts";

/** Caps a key or value length, so that a damaged length cannot exhaust memory. No request is this large. */
const MAX_KEY_OR_VALUE_BYTES = 16 * 1024 * 1024;

/**
 * Yields the records of a segment. The values are included if `path` is the segment's values file. If the segment is
 * damaged, throws RaftKvError "corruption" after the last record. A torn record that was written after the last
 * checkpoint is not damage, because it had not been synced yet.
 */
export async function* segmentRecords(fs: FileSystem, path: string): AsyncGenerator<object> {
  const keysPath = path.replace(/values$/, "keys");
  const number = Number(/\d+/.exec(basename(path)));
  const info = (await findCurrentCheckpoint(fs, dirname(path)))?.segments.get(number) ?? null;
  const values = path === keysPath ? null : await openFileFromOffset(fs, path, 0);
  let [record, offset] = [0, 0];
  let damagedAt: number | null = null;
  try {
    for await (const { header, key } of readKeyRecords(fs, keysPath)) {
      const { modRevision, createRevision, version, lease, valueLength, valueChecksum } = header;
      const isCovered = info !== null && record < info.recordCount;
      const dead = isCovered ? isDeadRecord(info, record) : null;
      const hasStamps = key === "" && holdsRevisionStampBlock(header);
      const fields = hasStamps
        ? { record, stampsUpTo: modRevision, dead }
        : isStagedStandbyChunk(header)
          ? { record, staged: true, dead }
          : { record, key: bytesToJson(key), modRevision, createRevision, version, lease, dead };
      if (values === null) yield { ...fields, valueOffset: offset, valueLength, valueChecksum };
      else {
        const value = Buffer.allocUnsafe(valueLength);
        const count = valueLength === 0 ? 0 : values.file.readInto(value, 0, valueLength, offset);
        if (count < valueLength && !isCovered) break;
        if (count === valueLength && crc32(value) === valueChecksum) {
          if (hasStamps) yield { ...fields, stamps: decodeRevisionStamps(value) };
          else yield { ...fields, value: version === 0 ? null : bytesToJson(value.toString("latin1")) };
        } else {
          if (isCovered || info === null) damagedAt ??= offset;
          yield { ...fields, damaged: true };
        }
      }
      [record, offset] = [record + 1, offset + valueLength];
    }
  } finally {
    await values?.file.close();
  }
  if (info !== null) {
    const keys = await openFileFromOffset(fs, keysPath, info.keys.size);
    await verifyFileChecksum(keys, info.keys).finally(() => keys.file.close());
  }
  if (damagedAt !== null) throw corruptFileError(path, damagedAt, "a value is damaged");
}

/** Decodes a block that holds the time and the author of each revision. Throws RaftKvError if the block is malformed. */
export function decodeRevisionStamps(block: Buffer): readonly object[] {
  return StampBlock.decode(block)
    .entries()
    .map(([revision, stamp]) => Object.assign({ revision }, parseStamp(stamp)));
}

async function* readKeyRecords(fs: FileSystem, path: string): AsyncGenerator<StreamedKeyRecord> {
  for await (const records of parseSegmentKeysFile(path, readFileInChunks(fs, path), MAX_KEY_OR_VALUE_BYTES))
    yield* records;
}
