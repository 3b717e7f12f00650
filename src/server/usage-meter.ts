import { readdir, stat, statfs } from "node:fs/promises";
import type { Clock } from "../engine/node/clock.ts";
import type { Usage } from "../net/wire/wire.ts";

const MAX_AGE_MS = 5000;

/**
 * Returns a function that reports the last measured usage of a server, and measures again if that is old. It never waits for the
 * disk: frontends find the leader with the same call.
 */
export function usageMeter(directory: string, clock: Clock): () => Usage | null {
  let usage: Usage | null = null;
  let dueMs = -Infinity;
  const update = async (): Promise<void> => {
    dueMs = Infinity;
    // It fails if a snapshot has just replaced one of the files, for example.
    usage = await measure(directory).catch(() => usage);
    dueMs = clock.nowMs() + MAX_AGE_MS;
  };
  return () => {
    if (clock.nowMs() >= dueMs) void update();
    return usage;
  };
}

async function measure(directory: string): Promise<Usage> {
  let diskBytes = 0;
  for (const name of await readdir(directory)) diskBytes += (await stat(`${directory}/${name}`)).size;
  const { bavail, bsize } = await statfs(directory);
  const freeDiskBytes = Math.min(bavail * bsize, Number.MAX_SAFE_INTEGER);
  return { memoryBytes: process.memoryUsage.rss(), diskBytes, freeDiskBytes };
}
