/**
 * Loads only the code that the arguments need. So a member does not keep every command and the simulator in memory, and
 * a command that scripts repeat starts quickly.
 */
import { hasOption } from "./has-option.ts";
import type { CliCommand } from "./shared/command.ts";
import type { CliResult } from "./shared/result.ts";

const FREQUENT_COMMANDS = new Map<string, () => Promise<CliCommand>>([
  ["put", async () => (await import("./commands/keys/put.ts")).putCommand],
  ["get", async () => (await import("./commands/keys/get.ts")).getCommand],
  ["delete", async () => (await import("./commands/keys/delete.ts")).deleteCommand],
  ["list", async () => (await import("./commands/keys/list.ts")).listCommand],
  ["watch", async () => (await import("./commands/keys/watch.ts")).watchCommand],
  ["lock", async () => (await import("./commands/keys/lock/lock.ts")).lockCommand],
  ["status", async () => (await import("./commands/cluster/status.ts")).statusCommand],
  ["check", async () => (await import("./commands/cluster/check.ts")).checkClusterCommand],
]);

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
  const { optionsBeforeCommand } = await import("./shared/parsing/leading-options.ts");
  const { spellingsOf } = await import("./shared/command.ts");
  const nameAt = optionsBeforeCommand(args).length;
  const [, load] =
    FREQUENT_COMMANDS.entries().find(([name]) => spellingsOf(name).includes(args[nameAt] ?? "")) ?? [];
  if (load !== undefined && !hasOption(args, "--help", "-h"))
    return (await load()).run(args.toSpliced(nameAt, 1));
  const { runCommandLine } = await import("./command-line.ts");
  return runCommandLine(args);
}
