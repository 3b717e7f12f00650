/**
 * Defines and parses commands. To add one, write a file in cli/ that exports the result of `command({…})`, and list it in
 * cli/command-line.ts. Every command has --json and --help without declaring them.
 */
import type { ValueReader } from "../../base/config/value-reader.ts";
import { UsageError, type CliResult } from "./result.ts";
import { splitArguments, type OptionSyntax } from "./parsing/split-arguments.ts";

/** A named option or a positional argument. */
export interface Parameter<T> extends OptionSyntax {
  readonly help: string;
  /** Whether "raftkv help connection" describes the option, instead of the help of each command. */
  readonly isForConnection?: true;
  /** Whether the value is an address, which may be written as a URL. */
  readonly isAddress?: boolean;
  /** The default value, as it would be typed on the command line; null if there is no default. */
  readonly default: string | null;
  /**
   * Parses the parameter's text, which is null if no value was given and there is no default. Throws a UsageError that
   * mentions `name` if the text is invalid.
   */
  read(text: string | null, name: string): T;
}

export type Parameters = Readonly<Record<string, Parameter<unknown>>>;

export type ValuesOf<P extends Parameters> = {
  readonly [Name in keyof P]: P[Name] extends Parameter<infer T> ? T : never;
};

interface CommandHelp {
  /** The name as typed after "raftkv", such as "put" or "member add". */
  readonly name: string;
  /** One line for the list of commands. */
  readonly summary: string;
  /** Paragraphs that --help prints after the summary. */
  readonly details?: string;
  /** The placeholder in --help for the arguments after "--", if the command takes any. They are passed on unparsed. */
  readonly trailingArgsNameInHelp?: string;
  /** Example command lines, each with the leading word "raftkv" left out. */
  readonly examples?: readonly string[];
}

type ParsedArgumentsAndOptions<
  Arguments extends Parameters,
  Options extends Parameters,
  SharedOptions extends Parameters,
> = ValuesOf<Arguments> & ValuesOf<Options> & ValuesOf<SharedOptions> & CommonFlagValues;

export interface CommandDefinition<
  Arguments extends Parameters,
  Options extends Parameters,
  SharedOptions extends Parameters,
> extends CommandHelp {
  /** The positional arguments, in order. The last ones may be optional. */
  readonly arguments?: Arguments;
  readonly options?: Options;
  /** Options that other commands have, too. One of `options` with the same name takes precedence. */
  readonly sharedOptions?: SharedOptions;
  /** Rejects with RaftKvError when the command fails, and with UsageError for options that contradict each other. */
  run(values: ParsedArgumentsAndOptions<Arguments, Options, SharedOptions>): Promise<CliResult>;
}

/** The unparsed values of the options that were given on the command line, by option name. */
export type RawCommandLineOptions = Readonly<Record<string, string>>;

export interface CommonFlagValues {
  /**
   * The options as the user typed them. A command may have both an option --key and an argument KEY. The parsed value
   * `key` then holds the argument, and the option is available only here.
   */
  readonly given: RawCommandLineOptions;
  /** Whether --json was given. Only commands that print while they run need this. */
  readonly json: boolean;
  /** The arguments after "--". */
  readonly rest: readonly string[];
  /** The name of an option whose value is an https:// URL and therefore requires TLS, or null if there is none. */
  readonly httpsOption: string | null;
}

export interface CliCommand extends CommandHelp {
  readonly arguments: Parameters;
  readonly options: Parameters;
  /** Runs the command with the arguments that follow its name. Rejects with UsageError and RaftKvError. */
  run(args: readonly string[]): Promise<CliResult>;
}

export function defineCommand<
  Arguments extends Parameters,
  Options extends Parameters,
  SharedOptions extends Parameters,
>(definition: CommandDefinition<Arguments, Options, SharedOptions>): CliCommand {
  const parameters = {
    arguments: definition.arguments ?? {},
    options: {
      ...definition.sharedOptions,
      ...definition.options,
      json: booleanFlag("Print one JSON document, also for errors"),
    },
  };
  return {
    ...definition,
    ...parameters,
    options: Object.fromEntries(Object.entries(parameters.options).filter(([, { isHidden }]) => !isHidden)),
    async run(args) {
      const values = parseCommandArgs({ ...definition, ...parameters }, args);
      return definition.run(values as ParsedArgumentsAndOptions<Arguments, Options, SharedOptions>);
    },
  };
}

/** Declares an argument that is recognised by its position. */
export function argument<T>(reader: ValueReader<T>, help: string): Parameter<T> {
  return option("", reader, help, "");
}

/** Declares an argument whose value is null when it is left out. */
export function optionalArgument<T>(reader: ValueReader<T>, help: string): Parameter<T | null> {
  return option("", reader, help);
}

/** Declares an option with a value. Without a default, the value is null when the option is not given. */
export function option<T>(
  placeholder: string,
  reader: ValueReader<T>,
  help: string,
  defaultText: string,
): Parameter<T>;
export function option<T>(placeholder: string, reader: ValueReader<T>, help: string): Parameter<T | null>;
export function option<T>(
  placeholder: string,
  reader: ValueReader<T>,
  help: string,
  defaultText: string | null = null,
): Parameter<T | null> {
  return {
    help,
    valueNameInHelp: placeholder,
    default: defaultText,
    isAddress: "isAddress" in reader,
    ...(reader.isList && { joinRepeats: joinLists }),
    read(text, name) {
      if (text === null) return null;
      const value = reader.read(text);
      if (value !== null) return value;
      throw new UsageError(`${name} must be ${reader.expected}, not ${JSON.stringify(text)}`);
    },
  };
}

/** Joins lists with commas into one, in which each item appears once. */
function joinLists(lists: readonly string[]): string {
  return [...new Set(lists.flatMap((list) => list.split(",")))].join();
}

/** Declares a boolean option. It is false if it is absent, or written as --NAME=false or --no-NAME. */
export function booleanFlag(help: string): Parameter<boolean> {
  return { help, valueNameInHelp: null, default: null, read: (text) => text !== null && text !== "false" };
}

/** Throws UsageError if an https:// URL would be used without encryption. */
export function requireTlsForHttpsUrls(
  { httpsOption }: Pick<CommonFlagValues, "httpsOption">,
  hasTls: boolean,
): void {
  if (httpsOption === null || hasTls) return;
  throw new UsageError(`--${httpsOption} has an https:// URL: give the certificates with --tls DIRECTORY`);
}

/** Keeps an option out of --help and completion. */
export function hidden<T>(parameter: Parameter<T>): Parameter<T> {
  return { ...parameter, isHidden: true };
}

/** The short names of commands. They replace the last word of a name, so "rm" also serves "member remove". */
const ALIASES_BY_WORD: ReadonlyMap<string, readonly string[]> = new Map([
  ["put", ["set"]],
  ["list", ["ls"]],
  ["delete", ["del", "rm"]],
  ["remove", ["del", "rm"]],
]);

/** Returns the name of a command, followed by its aliases. */
export function spellingsOf(name: string): readonly string[] {
  const lastWordAt = name.lastIndexOf(" ") + 1;
  const aliases = ALIASES_BY_WORD.get(name.slice(lastWordAt)) ?? [];
  return [name, ...aliases.map((alias) => name.slice(0, lastWordAt) + alias)];
}

/** Returns a synopsis such as "raftkv put [OPTIONS] KEY VALUE". `options` is the placeholder text for the options. */
export function usageLine(
  { name, arguments: all, trailingArgsNameInHelp }: Omit<CliCommand, "run">,
  options = "",
): string {
  const names = Object.entries(all).map(([key, each]) =>
    (each.default === null ? `[${key}]` : key).toUpperCase(),
  );
  const words = [
    "raftkv",
    name,
    options,
    ...names,
    ...(trailingArgsNameInHelp === undefined ? [] : ["--", trailingArgsNameInHelp]),
  ];
  return words.filter((word) => word !== "").join(" ");
}

function parseCommandArgs(
  command: Omit<CliCommand, "run">,
  args: readonly string[],
): Readonly<Record<string, unknown>> {
  const program = command.name === "" ? "raftkv --mode frontend" : `raftkv ${command.name}`;
  const end =
    command.trailingArgsNameInHelp === undefined || !args.includes("--") ? args.length : args.indexOf("--");
  const rest = args.slice(end + 1);
  const { given, positionals } = splitArguments(program, command.options, args.slice(0, end));
  const names = Object.keys(command.arguments).map((name) => name.toUpperCase());
  const synopsis = command.name === "" ? "raftkv COMMAND [OPTIONS]" : usageLine(command);
  if (Object.values(command.arguments)[positionals.length]?.default === "") {
    throw new UsageError(`${names[positionals.length]} is missing: ${synopsis}`);
  }
  if (positionals.length > names.length) {
    throw new UsageError(`unexpected argument ${JSON.stringify(positionals[names.length])}: ${synopsis}`);
  }
  if (command.trailingArgsNameInHelp !== undefined && rest.length === 0) {
    throw new UsageError(`${command.trailingArgsNameInHelp} is missing: ${synopsis}`);
  }
  const isHttps = (name: string): boolean =>
    command.options[name]?.isAddress === true && /https:\/\//i.test(given[name] ?? "");
  const argumentValues = Object.entries(command.arguments).map(([name, { read }], at) => [
    name,
    read(requireUtf8(positionals[at], name.toUpperCase()), name.toUpperCase()),
  ]);
  return Object.fromEntries([
    ["rest", rest],
    ["httpsOption", Object.keys(given).find(isHttps) ?? null],
    ["given", given],
    ...Object.entries(command.options).map(([name, option]) => [
      name,
      option.read(requireUtf8(given[name], `--${name}`) ?? option.default, `--${name}`),
    ]),
    ...argumentValues,
  ]);
}

/**
 * Throws UsageError for text with U+FFFD, which the runtime puts in place of bytes that are not UTF-8. Such a path or
 * name would mean another file or user. The error does not show the text, which may be a password.
 */
function requireUtf8(text: string | undefined, name: string): string | null {
  if (text?.includes("\uFFFD")) throw new UsageError(`${name} must be UTF-8 text`);
  return text ?? null;
}
