import { crc32 } from "node:zlib";
import { RaftKvError } from "../../base/errors.ts";
import { checksumText } from "../../engine/storage/text-record.ts";
import type { BaseReply } from "../../net/wire/wire.ts";
import type { Source } from "./sources.ts";

const CHUNK_TIMEOUT_MS = 30_000;

/** Yields a member's snapshot, and verifies its checksum before the end. Throws RaftKvError, also as soon as `isWanted` is false. */
export async function* baseChunks(
  source: Source,
  clusterId: string,
  base: BaseReply,
  isWanted: () => boolean,
): AsyncGenerator<Uint8Array> {
  let checksum = 0;
  for (let offset = 0; offset < base.totalBytes;) {
    const { data } = await source.call("ReadBase", { ...base, clusterId, offset }, CHUNK_TIMEOUT_MS);
    if (!isWanted()) throw new RaftKvError("unavailable", "the base was given up");
    if (data.length === 0) throw damaged(`it ends at byte ${offset} instead of ${base.totalBytes}`);
    checksum = crc32(data, checksum);
    offset += data.length;
    yield data;
  }
  if (checksumText(checksum) !== base.checksum) throw damaged("its checksum is wrong");
}

function damaged(what: string): RaftKvError {
  return new RaftKvError("corruption", `a member has sent a damaged snapshot: ${what}`);
}
