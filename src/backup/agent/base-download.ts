import { crc32 } from "node:zlib";
import { checksumOfSampleAtOrBefore } from "../../engine/kv/state/lineage.ts";
import { checksumText } from "../../engine/storage/text-record.ts";
import {
  lineageFieldForObjectName,
  type ParsedBaseSnapshotName,
  type HistoryName,
} from "../archive/layout.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { BaseReply } from "../../net/wire/wire.ts";
import { verifySnapshot, type SnapshotTransfer } from "../download/snapshot-download.ts";

/**
 * Yields the chunks of a base snapshot. Throws the same errors as `verifySnapshot`. Aborts with RaftKvError
 * "unavailable" once `isWanted` returns false.
 */
export async function* downloadBaseSnapshot(
  { head, chunks }: SnapshotTransfer<BaseReply>,
  isWanted: () => boolean,
): AsyncGenerator<Uint8Array> {
  for await (const data of verifySnapshot("a member", head, chunks)) {
    if (!isWanted()) throw new RaftKvError("unavailable", "the base was given up");
    yield data;
  }
}

/**
 * Returns a new object name for a base snapshot. The archive may already hold a copy that is damaged or encrypted with
 * another key. Objects are never overwritten, so `unique` is mixed in to give the new copy a different name.
 */
export function newBaseSnapshotName(
  history: HistoryName,
  base: BaseReply,
  unique: string,
): Omit<ParsedBaseSnapshotName, "kind"> {
  const { index, revision, timeMs, keys, runningChecksum, waypoints } = base;
  const checksum = base.checksum + checksumText(crc32(unique));
  return {
    ...history,
    index,
    revision,
    timeMs,
    checksum,
    ...lineageFieldForObjectName(keys, runningChecksum, checksumOfSampleAtOrBefore(waypoints, index)),
  };
}
