/**
 * Decides how many chunks of a file to request from another member at once. Responses are not paced, so on a narrow link
 * more requests would only lengthen the queue in which that member's heartbeats wait.
 */
import type { Clock } from "../../base/clock.ts";
import { CHUNK_BYTES, type FileChunkReader } from "../../engine/storage/rebuild/file-source.ts";

/** 4 MiB, which is what Linux keeps in flight on one connection by default. */
const MAX_CHUNKS_IN_FLIGHT = 16;
/** A chunk is timely if it takes at most two of the quickest calls, plus this margin. */
const TIMELY_MARGIN_MS = 40;
/** A slower call is no measure of the round trip, even if it is the quickest. */
const MAX_ROUND_TRIP_MS = 500;

/** Returns `read` with a limit of chunks in flight that grows while they are timely, and shrinks when they are not. */
export function withReadAhead(clock: Pick<Clock, "nowMs">, read: FileChunkReader): FileChunkReader {
  let roundTripMs = MAX_ROUND_TRIP_MS;
  let limit = 1;
  const timedRead = async (name: string, offset: number): Promise<Uint8Array> => {
    const sentAtMs = clock.nowMs();
    const chunk = await read(name, offset);
    const elapsedMs = clock.nowMs() - sentAtMs;
    roundTripMs = Math.min(roundTripMs, elapsedMs);
    if (elapsedMs > 2 * roundTripMs + TIMELY_MARGIN_MS) limit = Math.max(1, limit - 1);
    else if (chunk.length === CHUNK_BYTES) limit = Math.min(MAX_CHUNKS_IN_FLIGHT, limit + 1);
    return chunk;
  };
  return Object.assign(timedRead, { maxChunksInFlight: (): number => limit });
}
