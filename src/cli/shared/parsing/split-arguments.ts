/** Splits a command line into options and positional arguments. It refuses whatever it would have to drop or alter. */
import { parseArgs } from "citty";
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

interface Occurrence {
  readonly name: string;
  readonly text: string;
  /** The positional arguments between this option and the next. */
  readonly positionals: readonly string[];
}

/** Throws UsageError for an unknown option, a missing value, and an option that is repeated with another value. */
export function splitArguments(program: string, options: Options, args: readonly string[]): SplitArguments {
  const end = args.includes("--") ? args.indexOf("--") : args.length;
  // The parser citty keeps only the last value of an option, so it gets one option at a time.
  const starts = args.slice(0, end).flatMap((arg, at) => (arg.startsWith("--") ? at : []));
  const leading = parseStrictly(args.slice(0, starts[0] ?? end), null).positionals;
  const occurrences = starts.map((start, at) =>
    readOption(program, options, args.slice(start, starts[at + 1] ?? end)),
  );
  const given: Record<string, string> = {};
  for (const [name, repeats] of Map.groupBy(occurrences, (each) => each.name)) {
    const text = mergeRepeats(name, options[name], [...new Set(repeats.map((each) => each.text))]);
    if (!isBoolean(options[name]) || text === "true") given[name] = text;
  }
  const positionals = [
    ...leading,
    ...occurrences.flatMap((each) => each.positionals),
    ...args.slice(end + 1),
  ];
  return { given, positionals };
}

/** `words` are an option, and all words up to the next one. */
function readOption(program: string, options: Options, words: readonly string[]): Occurrence {
  const [, name = "", inlineValue] = /^--([^=]*)(?:=(.*))?$/s.exec(words[0] ?? "") ?? [];
  const flagWith = (flag: string, isOn: boolean): Occurrence => ({
    name: flag,
    text: String(isOn),
    positionals: parseStrictly(words.slice(1), null).positionals,
  });
  if (!Object.hasOwn(options, name)) {
    const negated = name.replace(/^no-/, "");
    if (isBoolean(options[negated]) && inlineValue === undefined) return flagWith(negated, false);
    const known = [...Object.keys(options).filter((each) => !options[each]?.isHidden), "help"];
    const hint = didYouMeanSuffix(
      `--${name}`,
      known.map((each) => `--${each}`),
    );
    throw new UsageError(`unknown option --${name}: "${program} --help" lists the options${hint}`);
  }
  if (isBoolean(options[name])) return flagWith(name, readBoolean(name, inlineValue));
  const { value, positionals } = parseStrictly(words, name);
  // An unset shell variable leaves an empty value, or none.
  if (typeof value !== "string" || value === "") throw new UsageError(`--${name} needs a value`);
  return { name, text: value, positionals };
}

/** Parses positional arguments and at most the one named option, which has a value. */
function parseStrictly(
  words: readonly string[],
  name: string | null,
): { readonly value: unknown; readonly positionals: readonly string[] } {
  const { _: positionals, ...values } = parseArgs(
    [...words],
    name === null ? {} : { [name]: { type: "string" } },
  );
  // There are no one-letter options, so this must be a positional argument that begins with a dash, such as "-5".
  const letter = Object.keys(values).find((each) => each.length === 1);
  if (letter !== undefined)
    throw new UsageError(`unknown option -${letter}: write "--" before arguments that begin with "-"`);
  return { value: name === null ? undefined : values[name], positionals };
}

/** The parser citty takes everything except "false" as true, so --erase=no would erase the data. */
function readBoolean(name: string, value: string | undefined): boolean {
  if (value === undefined || /^(?:true|True|TRUE|yes|on|1)$/.test(value)) return true;
  if (value === "false") return false;
  throw new UsageError(`--${name} must be true or false, or have no value, not ${JSON.stringify(value)}`);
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
