/** What --help says of the flags that take no effect. */
import { REFUSED, WITHOUT_MEANING, type Refused, type WithoutMeaning } from "./flag-table.ts";

/** Returns the flags, gates and subcommands of a row, as they are typed. */
export function namesIn(row: WithoutMeaning | Refused): readonly string[] {
  const {
    options = [],
    switches = [],
    gates = [],
    subcommands = [],
  }: Partial<WithoutMeaning & Refused> = row;
  return [
    ...[...options, ...switches].toSorted().map((name) => `--${name}`),
    ...gates.map((gate) => `--feature-gates=${gate}`),
    ...subcommands.map((name) => `etcd ${name}`),
  ];
}

export const FLAG_DETAILS: string = [
  "A link named etcd to this executable does the same. Each flag can also be a variable, such as ETCD_DATA_DIR, or a key in " +
    "--config-file, and can have the prefix experimental-. config.ini is not read.",
  ...REFUSED.map((row) => `Refused: ${namesIn(row).join(", ")}. Instead, ${row.instead}.`),
  ...WITHOUT_MEANING.map((row) => `No effect: ${namesIn(row).join(", ")} (${row.reason}).`),
].join("\n\n");
