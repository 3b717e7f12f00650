/** The text of --help. */
import { spellingsOf, usageLine, type CliCommand, type Parameter } from "./command.ts";
import { connectionOptions } from "./connection/connection-options.ts";

const HELP_WRAP_COLUMNS = 100;
const OVERVIEW_WRAP_COLUMNS = 80;

/** Commands by the heading under which `raftkv help commands` lists them. */
export type CommandGroups = Readonly<Record<string, readonly CliCommand[]>>;

type Row = readonly [name: string, description: string];

/** The arguments that start a cluster or a part of one. */
export const RUN_MODE_HELP_ROWS: readonly Row[] = [
  ["--start 3", "Run a frontend and three servers on this machine"],
  ["--mode frontend", "Run only the frontend, which routes calls (default)"],
  ["--mode server", "Run one server of a cluster on several machines"],
];

/**
 * Returns what `raftkv --help` prints. To fit a terminal of 80 by 24, it describes only the `everyday` commands, and
 * lists the others by name.
 */
export function programHelp(everyday: readonly CliCommand[], groups: CommandGroups): string {
  const others = Object.values(groups)
    .flat()
    .filter((command) => !everyday.includes(command));
  const names = new Set(others.map(({ name }) => name.replace(/ .*/, "")));
  return joinParagraphs([
    ["RaftKV is a fault-tolerant, strongly consistent key-value store."],
    formatHelpSection(
      "Usage",
      formatTwoColumns([
        ...RUN_MODE_HELP_ROWS.map(([args, summary]): Row => [`raftkv ${args}`, summary]),
        ["raftkv COMMAND", "Call a running cluster, or run a tool"],
      ]),
    ),
    formatHelpSection(
      "Everyday commands",
      formatTwoColumns(everyday.map(({ name, summary }) => [name, summary])),
    ),
    [
      ...wrap(`More: ${[...names].join(", ")}`, OVERVIEW_WRAP_COLUMNS),
      '"raftkv help commands" describes them. Each command and mode has a --help.',
      "To serve the dashboard under a host name, start with --http-hosts NAME.",
    ],
  ]);
}

/** Returns what `raftkv help commands` prints. */
export function commandsHelp(groups: CommandGroups): string {
  const nameWidth = Math.max(
    ...Object.values(groups)
      .flat()
      .map(({ name }) => name.length),
  );
  return joinParagraphs([
    ...Object.entries(groups).map(([heading, commands]) =>
      formatHelpSection(
        heading,
        formatTwoColumns(commands.map(({ name, summary }) => [name.padEnd(nameWidth), summary])),
      ),
    ),
    ['"raftkv COMMAND --help" explains the options of each.'],
  ]);
}

/** Returns what `raftkv GROUP --help` prints, where GROUP is the first word of several commands, such as "member". */
export function formatCommandGroupHelp(group: string, commands: readonly CliCommand[]): string {
  return joinParagraphs([
    [`Usage: raftkv ${group} COMMAND`],
    formatHelpSection("Commands", formatTwoColumns(commands.map(({ name, summary }) => [name, summary]))),
    [`"raftkv ${group} COMMAND --help" explains the options of each.`],
  ]);
}

/** Returns what `raftkv NAME --help` prints. */
export function commandHelp(command: CliCommand): string {
  const positional = Object.entries(command.arguments).map(([name, { help }]): Row => [
    name.toUpperCase(),
    help,
  ]);
  const ownOptions = Object.entries(command.options).filter(([, each]) => !each.isForConnection);
  const aliases = spellingsOf(command.name).slice(1);
  return joinParagraphs([
    [`Usage: ${usageLine(command, "[OPTIONS]")}`],
    wrap(`${command.summary}.`, HELP_WRAP_COLUMNS),
    ...(command.details ?? "").split("\n\n").map((paragraph) => wrap(paragraph, HELP_WRAP_COLUMNS)),
    formatHelpSection("Arguments", formatTwoColumns(positional)),
    formatHelpSection("Options", optionHelpLines({ options: Object.fromEntries(ownOptions) })),
    connectionHint(command),
    formatHelpSection("Aliases", aliases.length === 0 ? [] : [`  ${aliases.join(", ")}`]),
    formatHelpSection("Examples", exampleLines(command)),
  ]);
}

function connectionHint({ options: { timeout } }: CliCommand): readonly string[] {
  if (timeout?.isForConnection !== true) return [];
  return [
    `"raftkv help connection" describes --address, --tls, --user, --timeout (default ${timeout.default}) and more.`,
  ];
}

/** Returns what `raftkv help connection` prints. */
export function connectionHelp(): string {
  const { timeout, ...others } = connectionOptions(0);
  const options = { ...others, timeout: { ...timeout, default: "in the help of each command" } };
  const introduction =
    "These options may stand before or after the name of a command. A command that calls no cluster ignores them, so " +
    "a wrapper can add them to each. Only the commands that run a member or a frontend have other options instead.";
  return joinParagraphs([
    wrap(introduction, HELP_WRAP_COLUMNS),
    formatHelpSection("Options", optionHelpLines({ options })),
  ]);
}

function exampleLines({ examples = [] }: CliCommand): readonly string[] {
  return examples.map((example) => `  raftkv ${example}`);
}

export function optionHelpLines({ options }: Pick<CliCommand, "options">): readonly string[] {
  return formatTwoColumns(Object.entries(options).map(describeOption));
}

function describeOption([name, { valueNameInHelp, help, default: defaultText }]: [
  string,
  Parameter<unknown>,
]): Row {
  const suffix = defaultText === null ? "" : ` (default ${defaultText})`;
  return [`--${name}${valueNameInHelp === null ? "" : ` ${valueNameInHelp}`}`, `${help}${suffix}`];
}

function joinParagraphs(all: readonly (readonly string[])[]): string {
  return all
    .filter((lines) => lines.join("") !== "")
    .map((lines) => lines.join("\n"))
    .join("\n\n");
}

function formatHelpSection(heading: string, lines: readonly string[]): readonly string[] {
  return lines.length === 0 ? [] : [`${heading}:`, ...lines];
}

function formatTwoColumns(rows: readonly Row[]): readonly string[] {
  const indent = 4 + Math.max(0, ...rows.map(([name]) => name.length));
  return rows.flatMap(([name, description]) =>
    wrap(description, HELP_WRAP_COLUMNS - indent).map((line, at) =>
      `${(at === 0 ? `  ${name}` : "").padEnd(indent)}${line}`.trimEnd(),
    ),
  );
}

/** Breaks the text into lines of at most `width` characters, at spaces. */
function wrap(text: string, width: number): readonly string[] {
  return Bun.wrapAnsi(text, width).split("\n");
}
