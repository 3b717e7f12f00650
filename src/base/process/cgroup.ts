/** Finds this process's memory limit under cgroups v1 or v2. Only Linux has cgroups. */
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
