/** In other commands, --user names the login. In `limit set` and `limit remove` without a PREFIX, the last --user names the subject. */
import type { CliCommand } from "../../shared/command.ts";

export function withUserAsSubject(command: CliCommand): CliCommand {
  return { ...command, run: (args) => command.run(respelled(command, args)) };
}

function respelled({ options }: CliCommand, args: readonly string[]): readonly string[] {
  let last = -1;
  for (let at = 0; at < args.length; at++) {
    const [, name, value] = /^--([^=]+)(=)?/.exec(args[at] ?? "") ?? [];
    if (name === undefined || name === "for-user") return args;
    if (name === "user") last = at;
    if (value === undefined && typeof options[name]?.placeholder === "string") at += 1;
  }
  return args.map((arg, at) => (at === last ? arg.replace("--user", "--for-user") : arg));
}
