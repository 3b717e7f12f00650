import { runCommandLine } from "../../src/cli/command-line.ts";
import { failureResult, type FinishedCommand } from "../../src/cli/shared/result.ts";

/** Runs a command in this process. Returns what main.ts would print, and the exit code. */
export async function runCommand(
  args: readonly string[],
  signal: AbortSignal = new AbortController().signal,
): Promise<FinishedCommand> {
  try {
    const result = await runCommandLine(args);
    if (result.kind === "done") return result;
    if (result.kind === "job") return await result.run(signal);
  } catch (error) {
    return failureResult(error);
  }
  throw new Error("a service does not end by itself");
}

/** Runs a command that must fail. Returns its one line on stderr, without "raftkv: ". */
export async function failureLine(args: readonly string[]): Promise<string> {
  const { exitCode, output } = await runCommand(args);
  const line = output.stderr ?? "";
  if (exitCode === 0 || output.stdout !== null || !line.startsWith("raftkv: ") || line.includes("\n")) {
    throw new Error(`not one clear line: exit code ${exitCode}, ${JSON.stringify(output)}`);
  }
  return line.slice("raftkv: ".length);
}
