/**
 * 08cada9 knows no cluster version, but it refuses other formats. So the state file has RAISED_FORMAT while the log or the
 * snapshot has a version above the first (V3). It changes before the entry is appended, and back if a leader replaces the entry.
 */
import { decodeCommand } from "../kv/command-codec.ts";
import type { Entry, LogIndex } from "../raft/entry.ts";

/** Spares the decoding of nearly all other commands. */
const HINT = Buffer.from('"kind":"version"');

/** Returns `ServerState.raisedAt` for a log that goes on with `entries`. */
export function raisedAtAfter(
  raisedAt: LogIndex | undefined,
  entries: readonly Entry[],
): LogIndex | undefined {
  if (raisedAt !== undefined && raisedAt < (entries[0]?.index ?? Infinity)) return raisedAt;
  return entries.find(raisesVersion)?.index;
}

function raisesVersion({ payload }: Entry): boolean {
  if (payload.kind !== "command" || !payload.command.includes(HINT)) return false;
  const command = decodeCommand(payload.command);
  return command.kind === "clusterInfo" && command.change.kind === "version";
}
