import type { Usage } from "../net/wire/wire.ts";
import type { System } from "./system.ts";
import type { Capacity } from "../engine/node/maintenance/capacity.ts";

const MAX_AGE_MS = 5000;

/**
 * Returns a function that reports the last measured usage of a server, and measures again if that is old. It never waits for the
 * disk: frontends find the leader with the Status call that reports this.
 */
export function usageMeter(
  system: System,
  directory: string,
  capacity: Pick<Capacity, "resources">,
): () => Usage | null {
  let usage: Omit<Usage, "freeDiskBytes"> | null = null;
  let dueMs = -Infinity;
  const update = async (): Promise<void> => {
    dueMs = Infinity;
    const diskBytes = await system.directoryBytes(directory);
    usage = { memoryBytes: system.residentBytes(), diskBytes };
    dueMs = system.clock.nowMs() + MAX_AGE_MS;
  };
  return () => {
    if (system.clock.nowMs() >= dueMs) void update();
    return usage && { ...usage, freeDiskBytes: capacity.resources?.freeDiskBytes ?? 0 };
  };
}
