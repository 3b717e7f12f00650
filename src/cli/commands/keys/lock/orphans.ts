/** On Linux, makes this process the parent of each descendant whose own parent exits. The descendant then stays known. */
import { existsSync, readFileSync } from "node:fs";
import { loadLibc } from "../../../../base/process/libc.ts";

const PR_SET_CHILD_SUBREAPER = 36;
const WNOHANG = 1;

/** Returns the pids of the adopted processes that still run, and reaps the others. `spawned` are children that other code waits for. */
export type ListOrphans = (spawned: readonly number[]) => readonly number[];

/** Begins to adopt orphans. Without Linux or calls to C, there will be none. */
export function adoptOrphans(): ListOrphans {
  const path = `/proc/self/task/${process.pid}/children`;
  const libc = loadLibc("process");
  if (libc === null || !existsSync(path)) return () => [];
  const { prctl, waitpid } = libc;
  const listChildren = (): readonly number[] => readFileSync(path, "latin1").match(/\d+/g)?.map(Number) ?? [];
  // A shell that runs raftkv with `exec` passes its own children on.
  const earlier = new Set(listChildren());
  prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0);
  return (spawned) =>
    listChildren().filter(
      (pid) => !earlier.has(pid) && !spawned.includes(pid) && waitpid(pid, null, WNOHANG) === 0,
    );
}
