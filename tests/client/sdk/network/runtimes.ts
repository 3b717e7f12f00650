/** Runs a program of this folder in a process of its own, on Node.js or Bun. */
import { existsSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import type { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import type { Task } from "./tasks-program.ts";

export const RUNTIMES: readonly string[] = ["node", "bun"];

/** The program reads `input` from its argument, and prints JSON. Resolves to that, when the process has exited by itself. */
export async function runProgram<Output>(
  cluster: Deployment,
  runtime: string,
  name: "tasks" | "interruptions",
  input: unknown,
): Promise<Output> {
  const path = join(cluster.directory, `${name}.mjs`);
  if (!existsSync(path)) {
    symlinkSync(join(import.meta.dir, "../../../../node_modules"), join(cluster.directory, "node_modules"));
    const source = join(import.meta.dir, `${name}-program.ts`);
    await Bun.$`${process.execPath} build ${source} --target=node --packages=external --outfile=${path}`.quiet();
  }
  const executable = runtime === "bun" ? process.execPath : runtime;
  const program = cluster.spawn(name, [executable, path, JSON.stringify(input)]);
  while (program.isRunning && program.output() === "") await Bun.sleep(20);
  await waitFor(`${runtime} exits after it has printed ${program.output()}`, () => !program.isRunning);
  try {
    return JSON.parse(program.output());
  } catch {
    throw new Error(`${runtime}: ${program.output()}`);
  }
}

/** Resolves to the result of each task. */
export function runTasks(
  cluster: Deployment,
  runtime: string,
  tasks: readonly Task[],
): Promise<readonly string[]> {
  return runProgram(cluster, runtime, "tasks", tasks);
}
