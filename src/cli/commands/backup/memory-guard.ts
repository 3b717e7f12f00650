/**
 * Keeps a child process from taking its parent down for lack of memory. At a cgroup's limit, the kernel may kill more than
 * the largest process, and under Kubernetes it kills the whole container.
 */
import { hardMemoryLimits, type HardMemoryLimit } from "../../../base/process/cgroup.ts";

const CHECK_INTERVAL_MS = 10;
/** This much must stay free for the kernel's page tables, the code in use, and what is allocated between two checks. */
const RESERVE = { shareOfLimit: 1 / 64, minBytes: 8 * 1024 * 1024 };

/** Calls `stopChild` once, when the memory that this process shares with its child is nearly used up. */
export class MemoryGuard implements Disposable {
  /** The limit for which the child was stopped, or null. */
  reachedLimitBytes: number | null = null;
  readonly #timer: Timer | undefined;

  constructor(stopChild: () => void, limits: readonly HardMemoryLimit[] = hardMemoryLimits()) {
    if (limits.length === 0) return;
    this.#timer = setInterval(() => {
      const reached = limits.find(isNearlyReached);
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

function isNearlyReached(limit: HardMemoryLimit): boolean {
  return limit.freeBytes() < Math.max(RESERVE.minBytes, RESERVE.shareOfLimit * limit.limitBytes);
}
