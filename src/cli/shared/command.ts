/**
 * Defines and parses commands. To add one, write a file in cli/ that exports the result of `command({…})`, and list it in
 * cli/command-line.ts. Every command has --json and --help without declaring them.
 */
import { parseArgs } from "citty";
import type { ValueReader } from "../../base/config/value-reader.ts";
import { UsageError, type CliResult } from "./result.ts";
import { didYouMeanSuffix } from "./suggestion.ts";

/** A named option or a positional argument. */
export interface Parameter<T> {
  readonly help: string;
  readonly isHidden?: true;
  /** Whether "raftkv help connection" describes the option, instead of the help of each command. */
  readonly isForConnection?: true;
  /** Whether the value is an address, which may be written as a URL. */
  readonly isAddress?: boolean;
  /** What --help calls the value, such as "SECONDS"; null for an option without a value. */
  readonly valueNameInHelp: string | null;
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
    read(text, name) {
      if (text === null) return null;
      const value = reader.read(text);
      if (value !== null) return value;
      throw new UsageError(`${name} must be ${reader.expected}, not ${JSON.stringify(text)}`);
    },
  };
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
  const { values, positionals } = splitOptionsAndPositionals(program, command.options, args.slice(0, end));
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
    command.options[name]?.isAddress === true && /https:\/\//i.test(String(values[name]));
  const argumentValues = Object.entries(command.arguments).map(([name, { read }], at) => [
    name,
    read(positionals[at] ?? null, name.toUpperCase()),
  ]);
  return Object.fromEntries([
    ["rest", rest],
    ["httpsOption", Object.keys(values).find(isHttps) ?? null],
    ["given", Object.fromEntries(Object.entries(values).map(([name, value]) => [name, String(value)]))],
    ...Object.entries(command.options).map(([name, option]) => {
      const value = values[name];
      return [name, option.read(value === undefined ? option.default : String(value), `--${name}`)];
    }),
    ...argumentValues,
  ]);
}

/**
 * Throws UsageError for an unrecognised boolean value. The argument parser (citty) treats everything except "false" as
 * true, so --erase=no would otherwise erase the data.
 */
function checkBooleanFlagValue(parameters: Parameters, arg: string): void {
  const [, name = "", value = ""] = /^--([^=]+)=(.*)$/s.exec(arg) ?? [];
  if (parameters[name]?.valueNameInHelp !== null || /^(?:false|true|True|TRUE|yes|on|1)$/.test(value)) return;
  throw new UsageError(`--${name} must be true or false, or have no value, not ${JSON.stringify(value)}`);
}

/**
 * Splits the arguments into options and positional arguments. Throws UsageError for unknown options, which the argument
 * parser (citty) would accept.
 */
function splitOptionsAndPositionals(program: string, parameters: Parameters, args: readonly string[]) {
  const definitions = Object.entries(parameters).map(
    ([name, { valueNameInHelp }]) =>
      [name, { type: valueNameInHelp === null ? "boolean" : "string" }] as const,
  );
  for (const arg of args.slice(0, args.includes("--") ? args.indexOf("--") : args.length))
    checkBooleanFlagValue(parameters, arg);
  const { _: positionals, ...values } = parseArgs([...args], Object.fromEntries(definitions));
  for (const [name, value] of Object.entries(values)) {
    // The parser citty also reports each option in camel case, such as valueSize for --value-size.
    const option = name.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    if (!Object.hasOwn(parameters, option)) {
      // There are no one-letter options, so this must be a positional argument that begins with a dash, such as "-5".
      const isArgument = name.length === 1;
      const known = Object.keys(parameters).filter((each) => !parameters[each]?.isHidden);
      const hint = didYouMeanSuffix(
        `--${name}`,
        [...known, "help"].map((each) => `--${each}`),
      );
      throw new UsageError(
        isArgument
          ? `unknown option -${name}: write "--" before arguments that begin with "-"`
          : `unknown option --${name}: "${program} --help" lists the options${hint}`,
      );
    }
    if (value === "" || String(value).startsWith("--")) throw new UsageError(`--${option} needs a value`);
  }
  return { values, positionals };
}
