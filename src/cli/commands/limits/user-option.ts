/** In other commands, --user names the login. In `limit set` and `limit remove` without a PREFIX, one --user names the user to limit. */
import type { CliCommand } from "../../shared/command.ts";
import { UsageError } from "../../shared/result.ts";

interface UserOption {
  readonly argIndex: number;
  readonly text: string;
}

export function withUserFlagAsLimitTarget(command: CliCommand): CliCommand {
  return { ...command, run: async (args) => command.run(rewriteUserFlag(command, args)) };
}

/** Rewrites the --user that names the limited user to --for-user. Throws UsageError. */
function rewriteUserFlag({ options }: CliCommand, args: readonly string[]): readonly string[] {
  const users: UserOption[] = [];
  for (let at = 0; at < args.length; at++) {
    const [, name, value] = /^--([^=]+)(=)?/.exec(args[at] ?? "") ?? [];
    if (name === undefined || name === "for-user") return args;
    if (name === "user")
      users.push({
        argIndex: at,
        text: value === undefined ? (args[at + 1] ?? "") : (args[at] ?? "").slice("--user=".length),
      });
    if (value === undefined && typeof options[name]?.placeholder === "string") at += 1;
  }
  // "root:PASSWORD" is always the login, because the name of a limit is stored and logged. Of two --user options, a
  // plain "root" is also the login.
  const names = users.filter(({ text }) => !text.startsWith("root:"));
  const subject = names.findLast(({ text }) => text !== "root") ?? names.at(-1);
  if (subject?.text.includes(":") === true)
    throw new UsageError(
      "the --user to limit has a colon, so it may contain a password. Give only the name. If the name itself has a colon, use --for-user NAME",
    );
  return args.map((arg, at) => (at === subject?.argIndex ? arg.replace("--user", "--for-user") : arg));
}
