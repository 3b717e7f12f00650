/**
 * A standby's copy of the users and roles is stale if it may be older than its copy of the keys (rule Y7 in RULES.md).
 * Before the standby lets the keys get ahead of the users, it sets `awaitsUsers` or `hasFrozenUsers` in its notes.
 * This module reads those flags.
 */
import type { StandbyState } from "../engine/kv/standby/standby-step.ts";
import { codecOfNativeMessage } from "../net/wire/definition.ts";
import type { StandbyNotes } from "../net/wire/wire.ts";

/** Caches the result of `hasStaleUsers` per StandbyState object, so that the standby's notes are not decoded on every read. */
const userStalenessByStandbyState = new WeakMap<StandbyState, boolean>();

/** Decodes the standby's notes (its stored progress). Throws RaftKvError "invalidArgument" if they are malformed. */
export function decodeStandbyNotes(notes: string): StandbyNotes {
  return codecOfNativeMessage("raft.StandbyNotes").decode(Buffer.from(notes, "base64"));
}

export function hasStaleUsers(notes: StandbyNotes | null): boolean {
  return notes !== null && (notes.awaitsUsers || notes.hasFrozenUsers);
}

export function standbyServesOnlyRoot(standby: StandbyState | null): boolean {
  if (standby === null || standby.isOpen) return false;
  return userStalenessByStandbyState.getOrInsertComputed(standby, ({ notes }) =>
    hasStaleUsers(decodeStandbyNotes(notes)),
  );
}
