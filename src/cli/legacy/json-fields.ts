/** Adds the fields of release 0.0 to the --json output of commands, for backward compatibility. */
import type { ClusterStatus } from "../../net/wire/wire.ts";
import type { CliResult, FinishedCommand } from "../shared/result.ts";
import { legacyInspectJsonFields } from "./inspect-fields.ts";
import { withLegacySimulationFields } from "./swarm.ts";

const LEGACY_SERVER_STATUS_FIELDS = [
  "role",
  "term",
  "commitIndex",
  "lastApplied",
  "lastLogIndex",
  "firstLogIndex",
  "snapshotIndex",
  "diskFull",
  "abstains",
  "keys",
  "pid",
  "version",
] as const;

const LEGACY_FIELDS_BY_COMMAND: Readonly<Record<string, (json: never) => object | Promise<object>>> = {
  status: ({ members }: ClusterStatus) => ({
    members: members.map((member) => ({
      ...member,
      ...Object.fromEntries(LEGACY_SERVER_STATUS_FIELDS.map((name) => [name, member.server?.[name] ?? null])),
    })),
  }),
  import: ({ lines, seconds }: { lines: number; seconds: number }) => ({
    entries: lines,
    perSecond: Math.round(lines / seconds),
  }),
  "snapshot restore": ({ directory }: { directory: string }) => ({ stateDir: directory }),
  simulate: withLegacySimulationFields,
  inspect: legacyInspectJsonFields,
};

/** Returns the result of the command `name`, with the old fields beside the new ones. */
export async function withLegacyJsonFields(name: string, result: CliResult): Promise<CliResult> {
  const fieldsOf = LEGACY_FIELDS_BY_COMMAND[name];
  if (fieldsOf === undefined || result.kind === "service") return result;
  const extend = async (done: FinishedCommand): Promise<FinishedCommand> => {
    const { json } = done.output;
    const extended = json && { ...json, ...(await fieldsOf(json as never)) };
    return { ...done, output: { ...done.output, json: extended } };
  };
  return result.kind === "done"
    ? extend(result)
    : { ...result, run: (signal) => result.run(signal).then(extend) };
}
