/**
 * Gives --user a second meaning in `limit set` and `limit remove`. Normally --user is the user to log in as. When these
 * two commands have no PREFIX argument, it names the user to limit, and a second --user can give the login.
 */
import type { CliCommand } from "../../shared/command.ts";
import { UsageError } from "../../shared/result.ts";

interface UserFlagOccurrence {
  readonly argIndex: number;
  readonly flagValue: string;
}

export function withUserFlagAsLimitTarget(command: CliCommand): CliCommand {
  return { ...command, run: async (args) => command.run(disambiguateUserFlag(command, args)) };
}

/**
 * --user can name either the login or the user to limit. Renames the flag to --for-user where it names the user to
 * limit. Throws UsageError.
 */
function disambiguateUserFlag({ options }: CliCommand, args: readonly string[]): readonly string[] {
  const users: UserFlagOccurrence[] = [];
  for (let at = 0; at < args.length; at++) {
    const [, name, value] = /^--([^=]+)(=)?/.exec(args[at] ?? "") ?? [];
    if (name === undefined || name === "for-user") return args;
    if (name === "user")
      users.push({
        argIndex: at,
        flagValue: value === undefined ? (args[at + 1] ?? "") : (args[at] ?? "").slice("--user=".length),
      });
    if (value === undefined && typeof options[name]?.valueNameInHelp === "string") at += 1;
  }
  // --user may appear twice: once to log in, and once to name the user to limit. Find the latter. "root:PASSWORD" is
  // always the login, and so is a plain "root" if there is another candidate.
  // Refuse a chosen value that has a colon, because a password in it would be stored and logged as the limit's name.
  const names = users.filter(({ flagValue }) => !flagValue.startsWith("root:"));
  const subject = names.findLast(({ flagValue }) => flagValue !== "root") ?? names.at(-1);
  if (subject?.flagValue.includes(":") === true)
    throw new UsageError(
      "the --user to limit has a colon, so it may contain a password. Give only the name. If the name itself has a colon, use --for-user NAME",
    );
  return args.map((arg, at) => (at === subject?.argIndex ? arg.replace("--user", "--for-user") : arg));
}
