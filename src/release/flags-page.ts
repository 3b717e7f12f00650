/** Prints the page of etcd's flags: `bun src/release/flags-page.ts > docs/etcd-flags.md`. */
import { namesIn } from "../cli/etcd/flag-help.ts";
import { HONOURED, REFUSED, WITHOUT_MEANING } from "../cli/etcd/flag-table.ts";
import type { Parameters } from "../cli/shared/command.ts";

const INTRODUCTION = `<!-- Made from src/cli/etcd/flag-table.ts: bun src/release/flags-page.ts > docs/etcd-flags.md -->

# The flags of etcd

\`raftkv etcd\`, or a link named \`etcd\`, knows every flag of etcd 3.4 to 3.7, with or without the prefix \`experimental-\`. An unknown
flag is an error.

- **Variables.** \`--data-dir\` can also be \`ETCD_DATA_DIR\`. If both are given, the flag wins. The names of unknown variables are logged.
- **The file** of \`--config-file\` has the flags as keys, and etcd's sections, such as \`client-transport-security\`. A duration without
  a unit is in nanoseconds. As in etcd, flags and variables are ignored when a file is given. The exceptions are the flags from
  \`--insecure\` on in the table below, which etcd does not have. Unknown keys are logged. Only the first YAML document of the file is read.
- **\`--check\`** [reports what a start would refuse](moving-from-etcd.md#checking-first). It exists only in RaftKV, and only as a flag.
- **An empty value** means the default.
- **An invalid value** is an error, except for [the flags that release 0.1 ignored](upgrades.md#flags-that-01-ignored). Invalid peer
  certificates are an error only if a peer URL has https. Otherwise they are logged.
- **Limits on requests** are those of the member that the client calls. \`--max-learners\` is that of the leader. \`--max-request-bytes\` has
  an effect up to 64 MiB. Raise \`--election-timeout\` for requests of many megabytes.
- **Tokens.** Without \`--auth-token-ttl\`, a simple token lasts 24 hours. Changing a password invalidates the tokens of that user.
- **Leases** of two minutes or more keep their remaining time when the leader changes, without any flag. The leader saves that time every
  10 s to 5 minutes, depending on the TTL. The first renewal after that waits for a write to the log. Shorter leases restart with their full TTL.
- **systemd** gets \`READY=1\` when the member has caught up with a leader, after a limited wait for its [warm-up](sizing.md#the-warm-up). The start timeout does not run out while the member
  reads its files, or waits for the other members to create or convert a cluster.`;

export function flagsPage(): string {
  const honoured = Object.entries<Parameters[string]>(HONOURED).map(
    ([name, { placeholder, help, default: text }]) => [
      code([placeholder === null ? `--${name}` : `--${name} ${placeholder}`]),
      help.replaceAll("*", "\\*"),
      text === null ? "" : code([text]),
    ],
  );
  const sections = [
    INTRODUCTION,
    "## Honoured",
    table(["Flag", "Meaning", "Default"], honoured),
    "## Without meaning here",
    "These are accepted, and logged with the reason.",
    table(
      ["Flags", "Why"],
      WITHOUT_MEANING.map((row) => [code(namesIn(row)), row.reason]),
    ),
    "## Refused",
    "The member does not start with these, unless the value is empty or `--proxy=off`.",
    table(
      ["Flags", "Instead"],
      REFUSED.map((row) => [code(namesIn(row)), row.instead]),
    ),
  ];
  return `${sections.join("\n\n")}\n`;
}

function code(words: readonly string[]): string {
  return words.map((word) => `\`${word}\``).join(", ");
}

function table(heads: readonly string[], rows: readonly (readonly string[])[]): string {
  const lines = [heads, heads.map(() => "---"), ...rows].map(
    (cells) => `| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |`,
  );
  return ["<!-- prettier-ignore -->", ...lines].join("\n");
}

if (import.meta.main) process.stdout.write(flagsPage());
