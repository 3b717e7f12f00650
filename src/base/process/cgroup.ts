/** Finds this process's memory limit, and how much of it is free, under cgroups v1 or v2. Only Linux has cgroups. */
import { readFileSync } from "node:fs";
import { totalmem } from "node:os";

/** Returns the memory of this process's container, or of the machine if that is less. */
export function memoryLimitBytes(): number {
  return Math.min(totalmem(), cgroupMemoryLimitBytes());
}

/**
 * Returns the lowest memory limit of this process's cgroups, or Infinity if there is none. Tests pass `root` to use a
 * fake /proc and /sys.
 */
export function cgroupMemoryLimitBytes(root: string = ""): number {
  // memory.high counts as a limit too, because above it the kernel throttles the process until it is unusable.
  const files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
  const limits = memoryCgroupDirectories(root).flatMap((directory) =>
    files.map((file) => Number(readFileOrEmpty(`${directory}/${file}`))),
  );
  // Ignore missing files and the value "max", which both mean that there is no limit.
  return Math.min(...limits.filter((limit) => limit > 0));
}

/** A limit at which the kernel kills processes. All processes of the cgroup share it. */
export interface HardMemoryLimit {
  readonly limitBytes: number;
  /** Measures what is left of the limit. The page cache counts as free, but files on a tmpfs do not. */
  freeBytes(): number;
}

/** Returns the limits of this process's cgroups, except those that the kernel keeps by swapping. */
export function hardMemoryLimits(root: string = ""): readonly HardMemoryLimit[] {
  const hasSwap = /^SwapTotal:\s*[1-9]/m.test(readFileOrEmpty(`${root}/proc/meminfo`));
  return memoryCgroupDirectories(root).flatMap((directory) => {
    const read = (file: string): string => readFileOrEmpty(`${directory}/${file}`).trim();
    const limitBytes = Number(read("memory.max") || read("memory.limit_in_bytes"));
    const forbidsSwap =
      read("memory.swap.max") === "0" || Number(read("memory.memsw.limit_in_bytes")) === limitBytes;
    const hasLimit = limitBytes > 0 && limitBytes < totalmem();
    if (!hasLimit || (hasSwap && !forbidsSwap)) return [];
    return [{ limitBytes, freeBytes: () => limitBytes - unreclaimableBytes(read("memory.stat")) }];
  });
}

/** In version 1, only the figures named `total_…` include the cgroups below. */
function unreclaimableBytes(statistics: string): number {
  const figure = (name: string): number =>
    Number(new RegExp(`^${name} (\\d+)`, "m").exec(statistics)?.[1] ?? 0);
  return Math.max(figure("anon") + figure("shmem"), figure("total_rss") + figure("total_shmem"));
}

/** Returns the directories of this process's cgroup and of those above it. */
function memoryCgroupDirectories(root: string): readonly string[] {
  if (root === "" && process.platform !== "linux") return [];
  const lines = [...readFileOrEmpty(`${root}/proc/self/cgroup`).matchAll(/^\d+:([^:\n]*):(.*)$/gm)];
  return lines.flatMap(([, controllers = "", path = ""]) => {
    if (controllers !== "" && !controllers.split(",").includes("memory")) return [];
    const mount = `${root}/sys/fs/cgroup${controllers === "" ? "" : "/memory"}`;
    const names = path.split("/").filter((name) => name !== "");
    // Include every ancestor, up to the mount point itself. In a container, /proc may report a path such as /docker/ID,
    // although the files of that cgroup are directly in the mount point.
    return Array.from({ length: names.length + 1 }, (_, depth) =>
      [mount, ...names.slice(0, depth)].join("/"),
    );
  });
}

/** Returns a file's text; "" if it cannot be read. */
function readFileOrEmpty(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}
