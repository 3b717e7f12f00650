import { memoryShares } from "../base/process/memory-shares.ts";

/** This is more than TCP carries in one round trip with the default buffers of Linux. */
const MAX_WINDOW_BYTES = 8 * 1024 * 1024;

/** Returns how much of a snapshot may be on its way to a command, an agent or a frontend, or unread in its memory. */
export function snapshotWindowBytes(): number {
  return Math.min(MAX_WINDOW_BYTES, Math.floor(memoryShares.get().queueBytes / 2));
}
