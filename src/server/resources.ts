/** Measures the memory and the disk space that a server can use. */
import { readFile, statfs } from "node:fs/promises";
import { totalmem } from "node:os";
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
    const memoryBytes = Math.min(totalmem(), await cgroupMemoryBytes());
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

/** Resolves to the lowest memory limit of this process's cgroup and those above it, of version 1 or 2; Infinity without one. */
export async function cgroupMemoryBytes(root: string = ""): Promise<number> {
  const read = (path: string): Promise<string> => readFile(`${root}${path}`, "utf8").catch(() => "");
  let lowest = Infinity;
  for (const [, controllers = "", path = ""] of (await read("/proc/self/cgroup")).matchAll(
    /^\d+:([^:\n]*):(.*)$/gm,
  )) {
    if (controllers !== "" && !controllers.split(",").includes("memory")) continue;
    // Above memory.high, the kernel slows the process down until it is of no use.
    const [mount, ...files] =
      controllers === "" ? ["", "memory.max", "memory.high"] : ["/memory", "memory.limit_in_bytes"];
    const names = path.split("/").filter((name) => name !== "");
    // A container may see its own cgroup at the top, whatever the path says.
    for (let depth = names.length; depth >= 0; depth--) {
      for (const file of files) {
        const limit = Number(
          await read([`/sys/fs/cgroup${mount}`, ...names.slice(0, depth), file].join("/")),
        );
        if (limit > 0) lowest = Math.min(lowest, limit);
      }
    }
  }
  return lowest;
}
