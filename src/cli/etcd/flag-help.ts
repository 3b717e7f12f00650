/** Builds the --help text about the etcd flags that are ignored or refused. */
import { REFUSED_FLAGS, IGNORED_FLAGS, type RefusedFlagGroup, type IgnoredFlagGroup } from "./flag-table.ts";

/** Returns the flags, feature gates and subcommands of an ignored or refused group, as a user would type them. */
export function flagSpellingsInGroup(row: IgnoredFlagGroup | RefusedFlagGroup): readonly string[] {
  const {
    valueFlags = [],
    booleanFlags = [],
    featureGates = [],
    subcommands = [],
  }: Partial<IgnoredFlagGroup & RefusedFlagGroup> = row;
  return [
    ...[...valueFlags, ...booleanFlags].toSorted().map((name) => `--${name}`),
    ...featureGates.map((gate) => `--feature-gates=${gate}`),
    ...subcommands.map((name) => `etcd ${name}`),
  ];
}

export const ETCD_FLAGS_HELP_TEXT: string = [
  "A link named etcd to this executable does the same. Each flag can also be a variable, such as ETCD_DATA_DIR, or a key in " +
    "--config-file, and can have the prefix experimental-. config.ini is not read.",
  ...REFUSED_FLAGS.map(
    (row) => `Refused: ${flagSpellingsInGroup(row).join(", ")}. Instead, ${row.whatToDoInstead}.`,
  ),
  ...IGNORED_FLAGS.map((row) => `No effect: ${flagSpellingsInGroup(row).join(", ")} (${row.reason}).`),
].join("\n\n");
