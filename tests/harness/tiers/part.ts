/** Runs one part of `make test-long` or `make soak`. */
import { provide, TOOLS_PATH, type Tool } from "./tools.ts";

const INTERRUPTS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

export interface Part {
  readonly name: string;
  /** For the shell, at the top of the checkout. The part has passed if it exits with 0. */
  readonly command: string;
  /** An estimate for two cores. */
  readonly minutes: number;
  /** The part fails without these. Some drivers would otherwise leave out cases. */
  readonly tools?: readonly Tool[];
}

/** Returns the parts with these names, or all if there is no name. "torture" also names "torture/damage". Exits on an unknown name. */
export function chooseParts(parts: readonly Part[], names: readonly string[]): readonly Part[] {
  if (names.length === 0) return parts;
  return names.flatMap((name) => {
    const chosen = parts.filter((part) => `${part.name}/`.startsWith(`${name}/`));
    if (chosen.length > 0) return chosen;
    process.stderr.write(
      `there is no part "${name}": choose from ${parts.map((part) => part.name).join(", ")}\n`,
    );
    return process.exit(2);
  });
}

/** Resolves to whether the part has passed. */
export async function runPart({ name, command, minutes, tools = [] }: Part): Promise<boolean> {
  process.stdout.write(`\n== ${name}, about ${minutes} min: ${command}\n`);
  if (!(await provide(tools))) return false;
  const fromMs = performance.now();
  // The limit only ends a part that hangs, also one that has waited for CPU time. timeout signals the whole process group.
  const limit = ["timeout", "--verbose", "--kill-after=1m", `${30 + 4 * minutes}m`];
  const child = Bun.spawn([...limit, "sh", "-c", command], {
    // The ARGS of the tier must not reach the targets that a part makes.
    env: { ...process.env, PATH: TOOLS_PATH, MAKEFLAGS: "", ARGS: "" },
    stdio: ["ignore", "inherit", "inherit"],
  });
  let isInterrupted = false;
  const interrupt = (): void => {
    isInterrupted = true;
    child.kill();
  };
  for (const signal of INTERRUPTS) process.on(signal, interrupt);
  const hasPassed = (await child.exited) === 0;
  for (const signal of INTERRUPTS) process.off(signal, interrupt);
  // Some drivers exit with 0 when they are interrupted.
  if (isInterrupted) process.exit(130);
  const seconds = Math.round((performance.now() - fromMs) / 1000);
  process.stdout.write(`== ${name} has ${hasPassed ? "passed" : "FAILED"} after ${seconds} s\n`);
  return hasPassed;
}
