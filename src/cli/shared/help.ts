/** The text of --help. */
import { synopsisOf, type CliCommand, type Parameter } from "./command.ts";

const WIDTH = 100;

/** Commands by the heading under which `raftkv --help` lists them. */
export type CommandGroups = Readonly<Record<string, readonly CliCommand[]>>;

type Row = readonly [name: string, description: string];

/** Returns what `raftkv --help` prints. `frontend` is the command that runs without a name. */
export function programHelp(frontend: CliCommand, groups: CommandGroups): string {
  const usage: readonly Row[] = [
    ["raftkv [OPTIONS]", frontend.summary],
    ["raftkv COMMAND", "Call a running frontend, or one of the tools below"],
    ["raftkv --mode server", "Run one server of a cluster that is spread over several machines"],
  ];
  const nameWidth = Math.max(
    ...Object.values(groups)
      .flat()
      .map(({ name }) => name.length),
  );
  return paragraphs([
    wrap("RaftKV is a fault-tolerant, strongly consistent key-value store.", WIDTH),
    section("Usage", columns(usage)),
    section("Examples", examplesOf(frontend)),
    ...Object.entries(groups).map(([heading, commands]) =>
      section(heading, columns(commands.map(({ name, summary }) => [name.padEnd(nameWidth), summary]))),
    ),
    section("Options of the frontend", optionsOf(frontend)),
    ['"raftkv COMMAND --help" and "raftkv --mode server --help" explain the options of each.'],
  ]);
}

/** Returns what `raftkv GROUP --help` prints, where GROUP is the first word of several commands, such as "member". */
export function groupHelp(group: string, commands: readonly CliCommand[]): string {
  return paragraphs([
    [`Usage: raftkv ${group} COMMAND`],
    section("Commands", columns(commands.map(({ name, summary }) => [name, summary]))),
    [`"raftkv ${group} COMMAND --help" explains the options of each.`],
  ]);
}

/** Returns what `raftkv NAME --help` prints. */
export function commandHelp(command: CliCommand): string {
  const positional = Object.entries(command.arguments).map(([name, { help }]): Row => [
    name.toUpperCase(),
    help,
  ]);
  return paragraphs([
    [`Usage: ${synopsisOf(command, "[OPTIONS]")}`],
    wrap(`${command.summary}.`, WIDTH),
    ...(command.details ?? "").split("\n\n").map((paragraph) => wrap(paragraph, WIDTH)),
    section("Arguments", columns(positional)),
    section("Options", optionsOf(command)),
    section("Examples", examplesOf(command)),
  ]);
}

function examplesOf({ examples = [] }: CliCommand): readonly string[] {
  return examples.map((example) => `  raftkv ${example}`);
}

export function optionsOf({ options }: Pick<CliCommand, "options">): readonly string[] {
  return columns(Object.entries(options).map(describeOption));
}

function describeOption([name, { placeholder, help, default: defaultText }]: [
  string,
  Parameter<unknown>,
]): Row {
  const suffix = defaultText === null ? "" : ` (default ${defaultText})`;
  return [`--${name}${placeholder === null ? "" : ` ${placeholder}`}`, `${help}${suffix}`];
}

function paragraphs(all: readonly (readonly string[])[]): string {
  return all
    .filter((lines) => lines.join("") !== "")
    .map((lines) => lines.join("\n"))
    .join("\n\n");
}

function section(heading: string, lines: readonly string[]): readonly string[] {
  return lines.length === 0 ? [] : [`${heading}:`, ...lines];
}

function columns(rows: readonly Row[]): readonly string[] {
  const indent = 4 + Math.max(0, ...rows.map(([name]) => name.length));
  return rows.flatMap(([name, description]) =>
    wrap(description, WIDTH - indent).map((line, at) =>
      `${(at === 0 ? `  ${name}` : "").padEnd(indent)}${line}`.trimEnd(),
    ),
  );
}

/** Breaks the text into lines of at most `width` characters, at spaces. */
function wrap(text: string, width: number): readonly string[] {
  return text.match(new RegExp(`\\S.{0,${width - 1}}(?=\\s|$)`, "g")) ?? [text];
}
