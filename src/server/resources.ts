/** Measures the memory and the disk space that a server can use. */
import { totalmem } from "node:os";
import { cgroupMemoryBytes } from "../base/cgroup.ts";
import type { Resources } from "../engine/node/upkeep/capacity.ts";
import type { Clock, Timer } from "../engine/node/clock.ts";
import { freeDiskBytes } from "./disk-sizes.ts";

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
    const freeBytes = await freeDiskBytes(directory);
    if (isStopped) return;
    report({ memoryBytes, freeDiskBytes: freeBytes });
    timer = clock.setTimer(INTERVAL_MS, () => void measure());
  };
  void measure();
  return () => {
    isStopped = true;
    timer?.cancel();
  };
}
