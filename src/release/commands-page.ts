/** Prints the reference of all commands: `bun src/release/commands-page.ts > docs/commands.md`. */
import { COMMAND_GROUPS } from "../cli/command-line.ts";
import { frontendCommand } from "../cli/commands/serve/frontend.ts";
import { serverCommand } from "../cli/commands/serve/server.ts";
import { ARCHIVE_OPTIONS } from "../cli/shared/archive/archive-options.ts";
import { connectionOptions } from "../cli/shared/client-command.ts";
import type { CliCommand } from "../cli/shared/command.ts";
import { commandHelp, optionHelpLines } from "../cli/shared/help.ts";

const INTRODUCTION = `<!-- Made from src/cli/commands/: bun src/release/commands-page.ts > docs/commands.md -->

# Commands

This page has the text of \`raftkv COMMAND --help\` for every command. [API](api.md#the-command-line) explains addresses, durations and the
names of members. Every command except \`etcd\` also takes \`--json\`, and then prints one JSON document, also for errors.`;

// --timeout is not listed among the shared options, because each command has its own default.
const { timeout: _timeout, ...CONNECTION } = connectionOptions(0);

/** The page lists these options once, and links to them from each command that has the whole group. */
const SHARED_OPTIONS: readonly { readonly title: string; readonly options: CliCommand["options"] }[] = [
  { title: "Connection", options: CONNECTION },
  { title: "Archive", options: ARCHIVE_OPTIONS },
];

export function commandsPage(): string {
  const groups = Object.entries({ "Running a cluster": [frontendCommand, serverCommand], ...COMMAND_GROUPS });
  const sections = [
    INTRODUCTION,
    groups.map(([heading, commands]) => `- **${heading}:** ${commands.map(linkTo).join(", ")}`).join("\n"),
    ...SHARED_OPTIONS.map(
      (group) => `## ${group.title} options\n\n${codeBlock(optionHelpLines(group).join("\n"))}`,
    ),
    ...groups.flatMap(([heading, commands]) => [`## ${heading}`].concat(commands.map(sectionOf))),
  ];
  return `${sections.join("\n\n")}\n`;
}

function titleOf({ name }: CliCommand): string {
  return `raftkv ${name}`.trimEnd();
}

function linkTo(command: CliCommand): string {
  return `[\`${command.name || "raftkv"}\`](#${titleOf(command).replaceAll(" ", "-")})`;
}

function sectionOf(command: CliCommand): string {
  return `### ${titleOf(command)}\n\n${descriptionOf(command)}`;
}

function descriptionOf(command: CliCommand): string {
  if (command.name === "etcd")
    return `${command.summary}. [The flags of etcd](etcd-flags.md) lists its options.`;
  const groups = SHARED_OPTIONS.filter(({ options }) =>
    Object.entries(options).every(([name, { help }]) => command.options[name]?.help === help),
  );
  const isShared = (name: string): boolean =>
    name === "json" || groups.some(({ options }) => name in options);
  const options = Object.fromEntries(Object.entries(command.options).filter(([name]) => !isShared(name)));
  const help = codeBlock(commandHelp({ ...command, options }));
  const links = groups.map(
    ({ title }) => `the [${title.toLowerCase()} options](#${title.toLowerCase()}-options)`,
  );
  return links.length === 0 ? help : `${help}\n\nIt also takes ${links.join(" and ")}.`;
}

function codeBlock(text: string): string {
  return `\`\`\`\n${text}\n\`\`\``;
}

if (import.meta.main) process.stdout.write(commandsPage());
