/** Splits a command line into options and positional arguments. It refuses whatever it would have to drop or alter. */
import { parseArgs } from "node:util";
import { UsageError } from "../result.ts";
import { didYouMeanSuffix } from "../suggestion.ts";

export interface OptionSyntax {
  readonly isHidden?: true;
  /** Merges the values of an option that is repeated. Without this function, different values are an error. */
  readonly joinRepeats?: (texts: readonly string[]) => string;
  /** What --help calls the value, such as "SECONDS"; null for an option without a value. */
  readonly valueNameInHelp: string | null;
}

type Options = Readonly<Record<string, OptionSyntax>>;

export interface SplitArguments {
  /** The text of each option that was given. A boolean flag that is on has "true", and one that is off is absent. */
  readonly given: Readonly<Record<string, string>>;
  readonly positionals: readonly string[];
}

interface OptionToken {
  readonly name: string;
  readonly rawName: string;
  readonly value: string | undefined;
  /** Whether the value follows an equals sign, instead of being the next argument. */
  readonly inlineValue: boolean | undefined;
}

/** Throws UsageError for an unknown option, a missing value, and an option that is repeated with another value. */
export function splitArguments(program: string, options: Options, args: readonly string[]): SplitArguments {
  const types = Object.entries(options).map(
    ([name, each]) => [name, { type: isBoolean(each) ? "boolean" : "string" }] as const,
  );
  // The strict mode would refuse --erase=false, and its messages suggest nothing.
  const { tokens, positionals } = parseArgs({
    args: [...args],
    options: Object.fromEntries(types),
    strict: false,
    tokens: true,
  });
  const occurrences = tokens.flatMap((token) =>
    token.kind === "option" ? [readOption(program, options, token)] : [],
  );
  const given: Record<string, string> = {};
  for (const [name, repeats] of Map.groupBy(occurrences, (each) => each.name)) {
    const text = mergeRepeats(name, options[name], [...new Set(repeats.map((each) => each.text))]);
    if (!isBoolean(options[name]) || text === "true") given[name] = text;
  }
  return { given, positionals };
}

function readOption(
  program: string,
  options: Options,
  token: OptionToken,
): { readonly name: string; readonly text: string } {
  const { name, rawName, value, inlineValue } = token;
  // There are no one-letter options, so this must be a positional argument that begins with a dash, such as "-5".
  if (!rawName.startsWith("--"))
    throw new UsageError(`unknown option ${rawName}: write "--" before arguments that begin with "-"`);
  if (!Object.hasOwn(options, name)) {
    const negated = name.replace(/^no-/, "");
    if (isBoolean(options[negated]) && value === undefined) return { name: negated, text: "false" };
    const known = [...Object.keys(options).filter((each) => !options[each]?.isHidden), "help"];
    const hint = didYouMeanSuffix(
      rawName,
      known.map((each) => `--${each}`),
    );
    throw new UsageError(`unknown option ${rawName}: "${program} --help" lists the options${hint}`);
  }
  if (isBoolean(options[name])) return { name, text: String(readBoolean(token)) };
  // An unset shell variable leaves an empty value, or makes the next option look like the value.
  if (value === undefined || value === "" || (inlineValue !== true && value.startsWith("--")))
    throw new UsageError(`${rawName} needs a value`);
  return { name, text: value };
}

function readBoolean({ rawName, value }: OptionToken): boolean {
  if (value === undefined || /^(?:true|True|TRUE|yes|on|1)$/.test(value)) return true;
  if (value === "false") return false;
  throw new UsageError(`${rawName} must be true or false, or have no value, not ${JSON.stringify(value)}`);
}

/** The error does not show the values, because that of --user may contain a password. */
function mergeRepeats(name: string, option: OptionSyntax | undefined, texts: readonly string[]): string {
  if (texts.length === 1) return texts.join();
  if (option?.joinRepeats !== undefined) return option.joinRepeats(texts);
  throw new UsageError(`--${name} is given more than once, with different values: keep one`);
}

function isBoolean(option: OptionSyntax | undefined): boolean {
  return option?.valueNameInHelp === null;
}
