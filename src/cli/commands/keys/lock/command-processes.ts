/**
 * Finds and ends a command and its descendants. They share the caller's process group, so a signal to the group would
 * hit other programs too. A process belongs to the command if its parent does. One whose parent has exited is
 * recognised by an environment variable that it has inherited, or because `raftkv lock` has adopted it.
 */
import { listProcesses, type RunningProcess } from "./process-table.ts";

export class CommandProcesses {
  readonly #markerVariable: string;
  readonly #listRoots: () => readonly number[];
  /** The start time of each process found so far, by pid. Such a process stays known when its parent exits. */
  readonly #known = new Map<number, string>();

  /** `listRoots` returns the pids of the command and of the adopted orphans, which may have replaced their environment. */
  constructor(markerVariable: string, listRoots: () => readonly number[]) {
    this.#markerVariable = markerVariable;
    this.#listRoots = listRoots;
  }

  /** Returns the pids of the command's processes that still run. */
  list(): readonly number[] {
    const all = listProcesses();
    const roots = new Set(this.#listRoots());
    const isKnown = ({ pid, startTime }: RunningProcess): boolean =>
      roots.has(pid) || this.#known.get(pid) === startTime;
    const found = new Set(all.filter((each) => isKnown(each) || each.hasVariable(this.#markerVariable)));
    const children = Map.groupBy(all, ({ parentPid }) => parentPid);
    // The loop also visits the processes that it adds.
    for (const { pid, startTime } of found) {
      this.#known.set(pid, startTime);
      for (const child of children.get(pid) ?? []) found.add(child);
    }
    return Array.from(found, ({ pid }) => pid);
  }

  terminate(): void {
    for (const pid of this.list()) sendSignal(pid, "SIGTERM");
  }

  /** Kills all processes. It first stops them, so that none can start another one unnoticed. */
  kill(): void {
    const seen = new Set<number>();
    for (let hasStoppedAny = true; hasStoppedAny;) {
      const fresh = this.list().filter((pid) => !seen.has(pid));
      for (const pid of fresh) seen.add(pid);
      hasStoppedAny = fresh.filter((pid) => sendSignal(pid, "SIGSTOP")).length > 0;
    }
    for (const pid of seen) sendSignal(pid, "SIGKILL");
  }
}

/** Returns false if the process has exited, or belongs to another user. */
function sendSignal(pid: number, signal: NodeJS.Signals): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}
