import { writeFileSync } from "node:fs";

/** Sets the name by which `pgrep` and `killall` find this process on Linux. */
export function setProcessName(name: string): void {
  try {
    writeFileSync("/proc/self/comm", name, { flag: "r+" });
  } catch {
    // There is no /proc, or it is read-only.
  }
}
