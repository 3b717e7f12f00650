/** Loads only the code that the arguments need. A member would otherwise keep every command and the simulator in its memory. */
import { hasOption } from "./has-option.ts";
import { currentSpelling } from "./legacy/spellings.ts";
import type { CommandResult } from "./shared/result.ts";

/** Runs what the arguments of the process ask for. Rejects with UsageError, and as the command does. */
export async function dispatch(args: readonly string[]): Promise<CommandResult> {
  const run = await load(args);
  // The executable starts with a reluctant compiler (release/compile.sh), because what loads the modules runs only once.
  Bun.unsafe.setJITPolicy(1);
  return run();
}

/** Only the usual starts of a member have a short cut. The whole command line knows them, too. */
async function load(args: readonly string[]): Promise<() => Promise<CommandResult>> {
  const isPlain = !hasOption(args, "--help", "-h", "--version", "--json");
  if (isPlain && args[0] === "etcd") {
    const { etcdCommand } = await import("./commands/serve/etcd.ts");
    await parseSchema();
    return () => etcdCommand.run(args.slice(1));
  }
  if (isPlain && args[0] === "--mode" && args[1] === "server") {
    const { serverCommand } = await import("./commands/serve/server.ts");
    await parseSchema();
    return () => serverCommand.run(currentSpelling(args));
  }
  const { runCommandLine } = await import("./command-line.ts");
  return () => runCommandLine(args);
}

/** Every member needs it. Later, the compiler would optimise the parser, in vain. */
async function parseSchema(): Promise<void> {
  (await import("../net/wire/etcd-schema.ts")).etcdSchema();
}
