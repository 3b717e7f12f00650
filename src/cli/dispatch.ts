/** Loads only the code that the arguments need, so that a member does not keep every command and the simulator in memory. */
import { hasOption } from "./has-option.ts";
import type { CliResult } from "./shared/result.ts";

/** Runs what the arguments of the process ask for. Rejects with UsageError or the command's error. */
export async function dispatch(args: readonly string[]): Promise<CliResult> {
  // Fast paths for the usual ways to start a member. The full parser below handles every form.
  const isPlain = !hasOption(args, "--help", "-h", "--version", "--json");
  if (isPlain && args[0] === "etcd") {
    const { etcdCommand } = await import("./commands/serve/etcd.ts");
    return etcdCommand.run(args.slice(1));
  }
  if (isPlain && args[0] === "--mode" && args[1] === "server") {
    const { serverCommand } = await import("./commands/serve/server.ts");
    return serverCommand.run(args);
  }
  const { runCommandLine } = await import("./command-line.ts");
  return runCommandLine(args);
}
