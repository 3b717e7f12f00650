import { initialConfiguration, MAX_MEMBERS } from "../../raft/configuration.ts";

/** cluster.json may have `"servers": 3` for the voters 0 to 2. Returns the record with `members` in its place. */
export function withListedMembers(record: unknown): unknown {
  const { servers, ...fields } = Object(record) as Readonly<Record<string, unknown>>;
  if (!Number.isInteger(servers) || Number(servers) > MAX_MEMBERS || "members" in fields) return record;
  return { ...fields, members: initialConfiguration(Array.from({ length: Number(servers) }, (_, id) => id)) };
}
