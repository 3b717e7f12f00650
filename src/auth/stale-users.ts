/** The users of a standby are stale if they may be older than its keys (Y7). Its agent saves that in the notes before it copies such keys. */
import type { Standby } from "../engine/kv/standby/standby-step.ts";
import { codecOf } from "../net/wire/definition.ts";
import type { StandbyNotes } from "../net/wire/wire.ts";

/** Each read asks, and only a step changes the answer. */
const verdicts = new WeakMap<Standby, boolean>();

/** Throws RaftKvError "invalidArgument". */
export function decodeNotes(notes: string): StandbyNotes {
  return codecOf("raft.StandbyNotes").decode(Buffer.from(notes, "base64"));
}

export function hasStaleUsers(notes: StandbyNotes | null): boolean {
  return notes !== null && (notes.awaitsUsers || notes.hasFrozenUsers);
}

export function servesOnlyRoot(standby: Standby | null): boolean {
  if (standby === null || standby.isOpen) return false;
  return verdicts.getOrInsertComputed(standby, ({ notes }) => hasStaleUsers(decodeNotes(notes)));
}
