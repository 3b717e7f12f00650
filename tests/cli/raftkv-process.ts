import { EXECUTABLE } from "../harness/programs.ts";

export interface Finished {
  readonly exitCode: number;
  readonly stdout: string;
  readonly stderr: string;
}

export interface RunOptions {
  readonly stdin?: string | Uint8Array;
  /** The command that starts raftkv; by default, the executable. */
  readonly program?: readonly string[];
  readonly cwd?: string;
  /** Added to the environment of this process. */
  readonly env?: Readonly<Record<string, string>>;
}

/** Starts raftkv, with pipes for its streams. */
export function spawnRaftkv(
  args: readonly string[],
  { stdin = "", program = [EXECUTABLE], cwd, env }: RunOptions = {},
) {
  return Bun.spawn([...program, ...args], {
    stdin: new Blob([stdin]),
    stdout: "pipe",
    stderr: "pipe",
    ...(cwd === undefined ? {} : { cwd }),
    ...(env === undefined ? {} : { env: { ...process.env, ...env } }),
  });
}

/** Runs raftkv until it ends. */
export async function raftkv(args: readonly string[], options: RunOptions = {}): Promise<Finished> {
  const child = spawnRaftkv(args, options);
  const [exitCode, stdout, stderr] = await Promise.all([
    child.exited,
    child.stdout.text(),
    child.stderr.text(),
  ]);
  return { exitCode, stdout, stderr };
}
