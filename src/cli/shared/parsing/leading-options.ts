import { CONNECTION_OPTIONS } from "../connection/connection-options.ts";

/**
 * Returns the flags that precede the command name. Only --json and connection flags are allowed there. Returns an empty
 * list if any other flag precedes the command, or if there is no command.
 */
export function optionsBeforeCommand(args: readonly string[]): readonly string[] {
  for (let at = 0; at < args.length; at++) {
    const arg = args[at] ?? "";
    if (!arg.startsWith("-")) return args.slice(0, at);
    if (CONNECTION_OPTIONS.get(arg)?.hasValue === true) at += 1;
    else if (![...CONNECTION_OPTIONS.keys(), "--json"].includes(arg.replace(/=.*/s, ""))) break;
  }
  return [];
}
