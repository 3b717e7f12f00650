import { memoryShares } from "../base/process/memory-shares.ts";

/** This is more than TCP carries in one round trip with the default buffers of Linux. */
const MAX_WINDOW_BYTES = 8 * 1024 * 1024;

/** A relay's window allows this speed, which is 2 Gbit/s. */
const RELAYED_BYTES_PER_MS = 256 * 1024;

/** Returns how much of a snapshot may be on its way to a command, an agent or a frontend, or unread in its memory. */
export function snapshotWindowBytes(): number {
  return Math.min(MAX_WINDOW_BYTES, Math.floor(memoryShares.get().queueBytes / 2));
}

/** Returns the window of a frontend that relays a snapshot. A slow client keeps it full, so it is only as large as the distance needs. */
export function relayWindowBytes(roundTripMs: number): number {
  return Math.min(snapshotWindowBytes(), Math.max(1, Math.floor(roundTripMs)) * RELAYED_BYTES_PER_MS);
}
