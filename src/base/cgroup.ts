/** Finds the limits of the cgroups of this process, of version 1 or 2. Other systems than Linux have none. */
import { readFileSync } from "node:fs";

/** Returns the lowest memory limit; Infinity without one. `root` is for tests. */
export function cgroupMemoryBytes(root: string = ""): number {
  // Above memory.high, the kernel slows the process down until it is of no use.
  const files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
  return lowest(
    directoriesOf("memory", root).flatMap((directory) =>
      files.map((file) => Number(read(`${directory}/${file}`))),
    ),
  );
}

/** Returns the lowest CPU quota, in cores; Infinity without one. `root` is for tests. */
export function cgroupCores(root: string = ""): number {
  const quotas = directoriesOf("cpu", root).map((directory) => {
    const text =
      read(`${directory}/cpu.max`) ||
      `${read(`${directory}/cpu.cfs_quota_us`)} ${read(`${directory}/cpu.cfs_period_us`)}`;
    const [quotaUs, periodUs] = text.split(/\s+/);
    return Number(quotaUs) / Number(periodUs);
  });
  return lowest(quotas);
}

/** A missing file, "max" and -1 are no limits. */
function lowest(limits: readonly number[]): number {
  return Math.min(...limits.filter((limit) => limit > 0));
}

/** Returns the directories of this process's cgroup and of those above it. */
function directoriesOf(controller: string, root: string): readonly string[] {
  if (root === "" && process.platform !== "linux") return [];
  const lines = [...read(`${root}/proc/self/cgroup`).matchAll(/^\d+:([^:\n]*):(.*)$/gm)];
  return lines.flatMap(([, controllers = "", path = ""]) => {
    if (controllers !== "" && !controllers.split(",").includes(controller)) return [];
    const mount = `${root}/sys/fs/cgroup${controllers === "" ? "" : `/${controller}`}`;
    const names = path.split("/").filter((name) => name !== "");
    // A container may see its own cgroup at the top, whatever the path says.
    return Array.from({ length: names.length + 1 }, (_, depth) =>
      [mount, ...names.slice(0, depth)].join("/"),
    );
  });
}

/** Returns a file's text; "" if it cannot be read. */
function read(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}
