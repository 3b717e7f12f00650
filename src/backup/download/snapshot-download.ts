import { crc32 } from "node:zlib";
import { RaftKvError } from "../base/errors.ts";
import { checksumText } from "../engine/storage/text-record.ts";
import type { SnapshotInfo } from "../engine/storage/snapshot/snapshot-stream.ts";

/**
 * Downloads a snapshot in chunks through `readAt`, whose errors propagate. If the snapshot is short or its checksum is
 * wrong, throws a RaftKvError "corruption" that names `sender`.
 */
export async function* downloadSnapshot(
  sender: string,
  info: Pick<SnapshotInfo, "totalBytes" | "checksum">,
  readAt: (offset: number) => Promise<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const damaged = (what: string): RaftKvError =>
    new RaftKvError("corruption", `${sender} sent a damaged snapshot: ${what}`);
  let checksum = 0;
  for (let offset = 0; offset < info.totalBytes;) {
    const data = await readAt(offset);
    if (data.length === 0) throw damaged(`it ends at byte ${offset} instead of ${info.totalBytes}`);
    checksum = crc32(data, checksum);
    offset += data.length;
    yield data;
  }
  if (checksumText(checksum) !== info.checksum) throw damaged("its checksum is wrong");
}
