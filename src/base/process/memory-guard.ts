/**
 * Keeps a child process from taking its parent down for lack of memory. At a cgroup's limit, the kernel may kill more than
 * the largest process, and under Kubernetes it kills the whole container.
 */
import { writeFile } from "node:fs/promises";
import { hardMemoryLimits, type HardMemoryLimit } from "./cgroup.ts";

const CHECK_INTERVAL_MS = 10;
/** For the kernel, the code in use, and what both processes allocate between two checks. */
const RESERVE_BYTES = 8 * 1024 * 1024;
const HIGHEST_OOM_SCORE = "1000";

/** Calls `stopChild` once, when the memory that this process shares with its child is nearly used up. */
export class MemoryGuard implements Disposable {
  /** The limit for which the child was stopped, or null. */
  reachedLimitBytes: number | null = null;
  readonly #timer: Timer | undefined;

  constructor(stopChild: () => void, limits: readonly HardMemoryLimit[] = hardMemoryLimits()) {
    if (limits.length === 0) return;
    this.#timer = setInterval(() => {
      const reached = limits.find((limit) => limit.freeBytes() < RESERVE_BYTES);
      if (reached === undefined) return;
      this.reachedLimitBytes = reached.limitBytes;
      clearInterval(this.#timer);
      stopChild();
    }, CHECK_INTERVAL_MS);
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }
}

/** If the whole machine runs out of memory, the kernel then kills this process rather than a member. Only Linux has the setting. */
export async function volunteerForOomKiller(): Promise<void> {
  await writeFile("/proc/self/oom_score_adj", HIGHEST_OOM_SCORE, { flag: "r+" }).catch(() => {});
}
