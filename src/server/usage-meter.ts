import type { Usage } from "../net/wire/wire.ts";
import type { OperatingSystem } from "./system.ts";
import type { StoreCapacity } from "../engine/node/maintenance/capacity.ts";

const RESOURCE_USAGE_CACHE_TTL_MS = 5000;

/**
 * Returns a function that reports the server's cached memory and disk usage, and refreshes it in the background. The
 * function never waits for the disk, because it serves the Status RPC, which frontends need to find the leader.
 */
export function createMemoryAndDiskUsageMeter(
  system: OperatingSystem,
  directory: string,
  capacity: Pick<StoreCapacity, "resources">,
): () => Usage | null {
  let usage: Omit<Usage, "freeDiskBytes"> | null = null;
  let dueMs = -Infinity;
  const update = async (): Promise<void> => {
    dueMs = Infinity;
    const diskBytes = await system.directoryBytes(directory);
    usage = { memoryBytes: system.residentBytes(), diskBytes };
    dueMs = system.clock.nowMs() + RESOURCE_USAGE_CACHE_TTL_MS;
  };
  return () => {
    if (system.clock.nowMs() >= dueMs) void update();
    return usage && { ...usage, freeDiskBytes: capacity.resources?.freeDiskBytes ?? 0 };
  };
}
