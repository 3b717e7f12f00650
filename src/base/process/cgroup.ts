/** Finds this process's memory limit, and how much of it is free, under cgroups v1 or v2. Only Linux has cgroups. */
import { readFileSync } from "node:fs";
import { totalmem } from "node:os";

/** Returns the memory of this process's container, or of the machine if that is less. */
export function memoryLimitBytes(): number {
  return Math.min(totalmem(), cgroupMemoryLimitBytes());
}

/** Returns `memoryLimitBytes`, or null if the cgroups cannot be read now, as when no file descriptor is free. */
export function readableMemoryLimitBytes(): number | null {
  return memoryCgroupDirectories("").length === 0 ? null : memoryLimitBytes();
}

/**
 * Returns the lowest memory limit of this process's cgroups, or Infinity if there is none. Tests pass `root` to use a
 * fake /proc and /sys.
 */
export function cgroupMemoryLimitBytes(root: string = ""): number {
  return Math.min(...memoryCgroupDirectories(root).map(limitOfCgroup));
}

function limitOfCgroup(directory: string): number {
  // memory.high counts as a limit too, because above it the kernel throttles the process until it is unusable.
  const files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
  const limits = files.map((file) => Number(readFileOrEmpty(`${directory}/${file}`)));
  limits.push(figureIn(readStatistics(directory), "hierarchical_memory_limit"));
  // Ignore missing files and the value "max", which both mean that there is no limit.
  return Math.min(...limits.filter((limit) => limit > 0));
}

/** A limit at which the kernel kills processes. All processes of the cgroup share it. */
export interface HardMemoryLimit {
  readonly limitBytes: number;
  /** Measures what is left of the limit. The page cache counts as free, but files on a tmpfs do not. */
  freeBytes(): number;
}

/** Returns the limits of this process's cgroups. What a cgroup may still move to swap counts as free. */
export function hardMemoryLimits(root: string = ""): readonly HardMemoryLimit[] {
  return memoryCgroupDirectories(root).flatMap((directory) => {
    const read = (file: string): string => readFileOrEmpty(`${directory}/${file}`).trim();
    // In version 1, this figure also shows the limit of a parent that a container cannot see, as under ECS.
    const limitOfVersion1 = figureIn(readStatistics(directory), "hierarchical_memory_limit");
    const limitBytes = limitOfVersion1 || Number(read("memory.max"));
    if (!(limitBytes > 0 && limitBytes < totalmem())) return [];
    const freeBytes = (): number => {
      const statistics = readStatistics(directory);
      const swapOfMachine = 1024 * figureIn(readFileOrEmpty(`${root}/proc/meminfo`), "SwapFree:");
      const swapOfCgroup =
        limitOfVersion1 > 0
          ? freeSwapOfVersion1(statistics, limitBytes, read("memory.swappiness"))
          : Number(read("memory.swap.max").replace(/^(max)?$/, "Infinity")) -
            Number(read("memory.swap.current"));
      return limitBytes - unreclaimableBytes(statistics) + Math.min(swapOfMachine, swapOfCgroup);
    };
    return [{ limitBytes, freeBytes }];
  });
}

/** Version 1 limits the sum of memory and swap, if the kernel counts swap at all. */
function freeSwapOfVersion1(statistics: string, limitBytes: number, swappiness: string): number {
  if (swappiness === "0") return 0;
  const limitOfBoth = figureIn(statistics, "hierarchical_memsw_limit") || Infinity;
  return limitOfBoth - limitBytes - figureIn(statistics, "total_swap");
}

/** In version 1, only the figures named `total_…` include the cgroups below. */
function unreclaimableBytes(statistics: string): number {
  const sum = (...names: readonly string[]): number =>
    names.reduce((all, name) => all + figureIn(statistics, name), 0);
  return Math.max(sum("anon", "shmem", "sock"), sum("total_rss", "total_shmem"));
}

/**
 * Returns a function that measures the buffers of the sockets in the cgroup with the lowest limit. Only version 2 counts
 * them against the limit, so it returns 0 elsewhere.
 */
export function socketBufferMeter(root: string = ""): () => number {
  const tightest = memoryCgroupDirectories(root)
    .filter((directory) => limitOfCgroup(directory) < totalmem())
    .toSorted((a, b) => limitOfCgroup(a) - limitOfCgroup(b))
    .find((directory) => /^sock /m.test(readStatistics(directory)));
  return () => (tightest === undefined ? 0 : figureIn(readStatistics(tightest), "sock"));
}

function readStatistics(directory: string): string {
  return readFileOrEmpty(`${directory}/memory.stat`);
}

/** Returns the number after `name` at the start of a line, or 0 if there is none. */
function figureIn(text: string, name: string): number {
  return Number(new RegExp(`^${name} +(\\d+)`, "m").exec(text)?.[1] ?? 0);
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
