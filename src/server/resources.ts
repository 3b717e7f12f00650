/** Measures the memory and the disk space that a server can use. */
import type { Resources } from "../engine/node/upkeep/capacity.ts";
import type { Timer } from "../engine/node/clock.ts";
import { freeDiskBytes } from "./disk-sizes.ts";
import type { System } from "./system.ts";

const INTERVAL_MS = 2000;

/** Reports now, and then regularly until the returned function is called: a container can be resized while it runs. */
export function watchResources(
  system: System,
  directory: string,
  report: (resources: Resources) => void,
): () => void {
  let timer: Timer | null = null;
  let isStopped = false;
  const measure = async (): Promise<void> => {
    const memoryBytes = system.memoryLimitBytes();
    const freeBytes = await freeDiskBytes(system, directory);
    if (isStopped) return;
    report({ memoryBytes, freeDiskBytes: freeBytes });
    timer = system.clock.setTimer(INTERVAL_MS, () => void measure());
  };
  void measure();
  return () => {
    isStopped = true;
    timer?.cancel();
  };
}
