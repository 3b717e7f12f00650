/** Measures the memory and the disk space that a server can use. */
import { statfs } from "node:fs/promises";
import { totalmem } from "node:os";
import { cgroupMemoryBytes } from "../base/cgroup.ts";
import type { Resources } from "../engine/node/upkeep/capacity.ts";
import type { Clock, Timer } from "../engine/node/clock.ts";

const INTERVAL_MS = 2000;

/** Reports now, and then regularly until the returned function is called: a container can be resized while it runs. */
export function watchResources(
  directory: string,
  clock: Clock,
  report: (resources: Resources) => void,
): () => void {
  let timer: Timer | null = null;
  let isStopped = false;
  const measure = async (): Promise<void> => {
    const memoryBytes = Math.min(totalmem(), cgroupMemoryBytes());
    const disk = await statfs(directory).catch(() => null);
    if (isStopped) return;
    // Some file systems report no size.
    const freeDiskBytes =
      disk === null || disk.blocks === 0 ? null : Math.min(disk.bavail * disk.bsize, 2 ** 52);
    report({ memoryBytes, freeDiskBytes });
    timer = clock.setTimer(INTERVAL_MS, () => void measure());
  };
  void measure();
  return () => {
    isStopped = true;
    timer?.cancel();
  };
}
