/**
 * A standby's users are stale if they may be older than its keys (rule Y7). The standby records this in its notes (its
 * stored progress) before it copies such keys.
 */
import type { Standby } from "../engine/kv/standby/standby-step.ts";
import { raftCodecOf } from "../net/wire/definition.ts";
import type { StandbyNotes } from "../net/wire/wire.ts";

/** Caches the result for each standby state, so that reads need not decode the standby's notes. */
const stalenessCache = new WeakMap<Standby, boolean>();

/** Decodes the standby's notes (its stored progress). Throws RaftKvError "invalidArgument" if they are malformed. */
export function decodeStandbyNotes(notes: string): StandbyNotes {
  return raftCodecOf("raft.StandbyNotes").decode(Buffer.from(notes, "base64"));
}

export function hasStaleUsers(notes: StandbyNotes | null): boolean {
  return notes !== null && (notes.awaitsUsers || notes.hasFrozenUsers);
}

export function standbyServesOnlyRoot(standby: Standby | null): boolean {
  if (standby === null || standby.isOpen) return false;
  return stalenessCache.getOrInsertComputed(standby, ({ notes }) => hasStaleUsers(decodeStandbyNotes(notes)));
}
