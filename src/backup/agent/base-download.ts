import { RaftKvError } from "../../base/errors.ts";
import type { BaseReply } from "../../net/wire/wire.ts";
import { downloadSnapshot } from "../snapshot-download.ts";
import type { Source } from "./sources.ts";

const CHUNK_TIMEOUT_MS = 30_000;

/** Yields a base. Throws as `downloadSnapshot`, and RaftKvError "unavailable" as soon as `isWanted` is false. */
export function baseChunks(
  source: Source,
  clusterId: string,
  base: BaseReply,
  isWanted: () => boolean,
): AsyncGenerator<Uint8Array> {
  return downloadSnapshot("a member", base, async (offset) => {
    const { data } = await source.call("ReadBase", { ...base, clusterId, offset }, CHUNK_TIMEOUT_MS);
    if (!isWanted()) throw new RaftKvError("unavailable", "the base was given up");
    return data;
  });
}
