/** Prints the reference of all commands: `bun src/release/commands-page.ts > docs/commands.md`. */
import { COMMAND_GROUPS } from "../cli/command-line.ts";
import { frontendCommand } from "../cli/commands/serve/frontend.ts";
import { serverCommand } from "../cli/commands/serve/server.ts";
import { ARCHIVE_OPTIONS } from "../cli/shared/archive/archive-options.ts";
import type { CliCommand } from "../cli/shared/command.ts";
import { commandHelp, connectionHelp, optionHelpLines } from "../cli/shared/help.ts";

const INTRODUCTION = `<!-- Made from src/cli/commands/: bun src/release/commands-page.ts > docs/commands.md -->

# Commands

This page has the text of \`raftkv COMMAND --help\` for every command. [API](api.md#the-command-line) explains addresses, durations and the
names of members. Every command except \`etcd\` also takes \`--json\`, and then prints one JSON document, also for errors.
The [connection options](#connection-options) are what \`raftkv help connection\` prints.`;

export function commandsPage(): string {
  const groups = Object.entries({ "Running a cluster": [frontendCommand, serverCommand], ...COMMAND_GROUPS });
  const sections = [
    INTRODUCTION,
    groups.map(([heading, commands]) => `- **${heading}:** ${commands.map(linkTo).join(", ")}`).join("\n"),
    `## Connection options\n\n${codeBlock(connectionHelp())}`,
    `## Archive options\n\n${codeBlock(optionHelpLines({ options: ARCHIVE_OPTIONS }).join("\n"))}`,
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
  const hasArchive = Object.keys(ARCHIVE_OPTIONS).every((name) => name in command.options);
  const isShared = (name: string): boolean => name === "json" || (hasArchive && name in ARCHIVE_OPTIONS);
  const options = Object.fromEntries(Object.entries(command.options).filter(([name]) => !isShared(name)));
  const help = codeBlock(commandHelp({ ...command, options }));
  return hasArchive ? `${help}\n\nIt also takes the [archive options](#archive-options).` : help;
}

function codeBlock(text: string): string {
  return `\`\`\`\n${text}\n\`\`\``;
}

if (import.meta.main) process.stdout.write(commandsPage());
