/** Lets the system calls of a process fail or take long, with the fault injection of strace. */
import { readFileSync } from "node:fs";
import { CAN_MOUNT } from "./small-disk.ts";
import { waitFor } from "./waiting.ts";

/** Most systems let only root trace a process that is not its child. */
export const CAN_INJECT = CAN_MOUNT && Bun.which("strace") !== null;

const CALLS = {
  reads: "read,pread64,readv,preadv,preadv2",
  writes: "write,pwrite64,writev,pwritev,pwritev2,ftruncate",
  syncs: "fsync,fdatasync",
} as const;

export interface DiskError {
  readonly calls: keyof typeof CALLS;
  readonly code: "EIO" | "EROFS" | "ENOSPC";
  /** As the process sees them. */
  readonly paths: readonly string[];
}

/** Resolves to a function that ends the fault, and resolves to the number of system calls that have failed. */
export async function failCalls(
  pid: number,
  { calls, code, paths }: DiskError,
): Promise<() => Promise<number>> {
  if (paths.length === 0) throw new RangeError("without a path, strace would also fail the calls on sockets");
  return inject(pid, [
    `--trace=${CALLS[calls]}`,
    `--inject=${CALLS[calls]}:error=${code}`,
    ...paths.map((path) => `--trace-path=${path}`),
  ]);
}

/** Delays every fsync of a process. Resolves to a function that ends the fault. */
export function delaySyncs(pid: number, delayMs: number): Promise<() => Promise<unknown>> {
  return inject(pid, [`--trace=${CALLS.syncs}`, `--inject=${CALLS.syncs}:delay_enter=${delayMs * 1000}`]);
}

async function inject(pid: number, rules: readonly string[]): Promise<() => Promise<number>> {
  const tracer = Bun.spawn(["strace", "-f", `--attach=${pid}`, "--signal=none", ...rules], {
    stderr: "pipe",
  });
  const output = tracer.stderr.text();
  await waitFor(
    "strace is attached",
    () => tracer.exitCode !== null || !readFileSync(`/proc/${pid}/status`, "utf8").includes("TracerPid:\t0"),
  );
  return async () => {
    tracer.kill();
    const text = await output;
    if (!text.includes("attached")) throw new Error(text);
    return text.split("(INJECTED)").length - 1;
  };
}
