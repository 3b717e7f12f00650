/** Fields that --json had in release d319305, and that follow from today's fields. */
import type { ClusterStatus } from "../../net/wire/wire.ts";
import type { SimulationSettings } from "../../sim/settings.ts";
import type { FileInspection } from "../../engine/storage/inspection.ts";
import type { DirectoryInspection } from "../../frontend/supervisor/inspection.ts";
import type { CommandResult, Done } from "../shared/result.ts";
import { swarmOf } from "./swarm.ts";

const SERVER_FIELDS = [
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

const OLD_FIELDS: Readonly<Record<string, (json: never) => object>> = {
  status: ({ members }: ClusterStatus) => ({
    members: members.map((member) => ({
      ...member,
      ...Object.fromEntries(SERVER_FIELDS.map((name) => [name, member.server?.[name] ?? null])),
    })),
  }),
  import: ({ lines, seconds }: { lines: number; seconds: number }) => ({
    entries: lines,
    perSecond: Math.round(lines / seconds),
  }),
  "snapshot restore": ({ directory }: { directory: string }) => ({ stateDir: directory }),
  simulate: ({ settings }: { settings?: SimulationSettings }) =>
    settings === undefined ? {} : { swarm: swarmOf(settings) },
  inspect: (json: DirectoryInspection | FileInspection) =>
    "servers" in json
      ? { servers: json.servers.map((server) => ({ ...server, files: server.files.map(withContent) })) }
      : withContent(json),
};

function withContent(file: FileInspection): object {
  return { ...file, ...file.content, ...(file.content?.kind === "log" ? { kind: "segment" } : {}) };
}

/** Returns the result of the command `name`, with the old fields beside the new ones. */
export function withOldFields(name: string, result: CommandResult): CommandResult {
  const fieldsOf = OLD_FIELDS[name];
  if (fieldsOf === undefined || result.kind === "service") return result;
  const extend = (done: Done): Done => {
    const { json } = done.output;
    return { ...done, output: { ...done.output, json: json && { ...json, ...fieldsOf(json as never) } } };
  };
  return result.kind === "done"
    ? extend(result)
    : { ...result, run: (signal) => result.run(signal).then(extend) };
}
