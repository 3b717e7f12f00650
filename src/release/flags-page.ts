/** Prints the page of etcd's flags: `bun src/release/flags-page.ts > docs/etcd-flags.md`. */
import { namesIn } from "../cli/etcd/flag-help.ts";
import { HONOURED, REFUSED, WITHOUT_MEANING } from "../cli/etcd/flag-table.ts";
import type { Parameters } from "../cli/shared/command.ts";

const INTRODUCTION = `<!-- Made from src/cli/etcd/flag-table.ts: bun src/release/flags-page.ts > docs/etcd-flags.md -->

# The flags of etcd

\`raftkv etcd\`, or a link named \`etcd\`, knows every flag of etcd 3.4 to 3.7, with or without the prefix \`experimental-\`. An unknown
flag is an error.

- **Variables.** \`--data-dir\` can also be \`ETCD_DATA_DIR\`. The flag wins. Unknown variables are skipped.
- **The file** of \`--config-file\` has the flags as keys, and etcd's sections, such as \`client-transport-security\`. A duration without
  a unit counts nanoseconds. As in etcd, the file replaces all flags and variables, except those that etcd lacks, from \`--insecure\`
  on. Unknown keys are logged. Only the first document of the file counts.
- **\`--check\`** is not in etcd, and is no variable or key. It [reports what a start would refuse](moving-from-etcd.md#checking-first).
- **An empty value** means the default.
- **A value that cannot be used** is an error. But flags and variables that \`08cada9\` ignored never stop a member: it logs why they
  have no effect, and uses the default. These are the flags for tokens, compaction, the quota, limits, heartbeats, gates, and the log's
  format and outputs; in \`--config-file\` they are errors. Peer certificates that cannot be used are only logged if no peer URL has https.
- **Limits** are those of the member that a client calls; for learners, those of the leader. \`--max-request-bytes\` counts up to 64 MiB.
  While a member runs \`08cada9\`, writes keep the default limits. Raise \`--election-timeout\` for requests of many megabytes.
- **Tokens.** Without \`--auth-token-ttl\`, a simple token lasts 24 hours. A new password ends the tokens of its user.
- **Leases** of two minutes or more keep their remaining time when the leader changes, without any flag. It is saved every 10 s to 5
  minutes, depending on the TTL, and the next renewal waits for a write to the log. Shorter leases get their whole time again.
- **systemd** gets \`READY=1\` when the member has caught up with a leader. The start timeout does not run out while the member
  reads its files, or waits for the others to create or convert a cluster.`;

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
  const lines = [heads, heads.map(() => "---"), ...rows].map((cells) => `| ${cells.join(" | ")} |`);
  return ["<!-- prettier-ignore -->", ...lines].join("\n");
}

if (import.meta.main) process.stdout.write(flagsPage());
