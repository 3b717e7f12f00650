import { initialConfiguration, MAX_MEMBERS } from "../../raft/configuration.ts";

/** Converts an old cluster.json, in which `"servers": 3` means the voters 0 to 2, to one with a list of `members`. */
export function expandServerCountToMembers(record: unknown): unknown {
  const { servers, ...fields } = Object(record) as Readonly<Record<string, unknown>>;
  if (!Number.isInteger(servers) || Number(servers) > MAX_MEMBERS || "members" in fields) return record;
  return { ...fields, members: initialConfiguration(Array.from({ length: Number(servers) }, (_, id) => id)) };
}
