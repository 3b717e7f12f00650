/** Prints a line for each case of `make conformance`, and runs the programs that it needs. */
import { join } from "node:path";
import { EXECUTABLE, realEtcd, TOOLS } from "../harness/programs.ts";

const ROOT = join(import.meta.dir, "../..");

/** With the packages of tests/python/requirements.txt. */
export const PYTHON = join(ROOT, ".venv/bin/python");

let failures = 0;

/** `failure` is null for a case that has passed. */
export function report(name: string, failure: string | null): void {
  if (failure !== null) failures += 1;
  process.stdout.write(failure === null ? `ok     ${name}\n` : `FAILED ${name}: ${failure}\n`);
}

/** Runs the case, which rejects if it fails. */
export async function reportCase(name: string, run: () => Promise<unknown>): Promise<void> {
  const failure = await run().then(
    () => null,
    (error: unknown) => String(error),
  );
  report(name, failure);
}

/** Ends the process: with status 1 if a case has failed. */
export function finish(): never {
  process.stdout.write(failures === 0 ? "all cases passed\n" : `${failures} failed\n`);
  process.exit(failures === 0 ? 0 : 1);
}

export interface RunOptions {
  readonly env?: Readonly<Record<string, string>>;
  readonly cwd?: string;
}

/** Runs a program. Returns null if it succeeds, otherwise the end of its output. */
export async function run(
  command: readonly string[],
  { env = {}, cwd }: RunOptions = {},
): Promise<string | null> {
  const child = Bun.spawn([...command], {
    env: { ...process.env, ...env },
    ...(cwd === undefined ? {} : { cwd }),
    stdout: "pipe",
    stderr: "pipe",
  });
  const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
  return (await child.exited) === 0 ? null : `${stdout}${stderr}`.trim().slice(-2000);
}

/** Runs the commands that fetch and build a program, one after the other, and throws if one fails. */
export async function prepare(
  program: string,
  commands: readonly (readonly string[])[],
  options?: RunOptions,
): Promise<void> {
  process.stdout.write(`preparing ${program}\n`);
  for (const command of commands) {
    const failure = await run(command, options);
    if (failure !== null) throw new Error(`${command.join(" ")} failed: ${failure}`);
  }
}

const GO_INSTALL = ["go", "install", "-C", join(import.meta.dir, "go")];
const INTO_TOOLS = { env: { GOBIN: TOOLS } };

/** Builds etcd, its tools and the Go clients into TOOLS. */
export async function buildGoPrograms(): Promise<void> {
  await prepare("etcdctl", [[...GO_INSTALL, "./etcdctl", "./concurrency", "./login"]], INTO_TOOLS);
  await prepare("etcdutl and bbolt", [[...GO_INSTALL, "tool"]], INTO_TOOLS);
  await buildDiffer();
}

/** Builds etcd, and the program that compares RaftKV with it, into TOOLS. */
export async function buildDiffer(): Promise<void> {
  await realEtcd();
  await prepare("differ", [[...GO_INSTALL, "./differ"]], INTO_TOOLS);
}

/** Builds etcd, etcdctl, and the client that runs through a takeover, into TOOLS. */
export async function buildTakeoverPrograms(): Promise<void> {
  await realEtcd();
  await prepare("etcdctl", [[...GO_INSTALL, "./etcdctl", "./moving"]], INTO_TOOLS);
}

export function differCommand(flags: readonly string[]): readonly string[] {
  return [join(TOOLS, "differ"), ...flags, join(TOOLS, "etcd"), EXECUTABLE];
}
