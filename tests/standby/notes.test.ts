import { expect, test } from "bun:test";
import type { StandbyState } from "../../src/net/wire/wire.ts";
import {
  readStandbyNotes,
  storedNotesOrDefaults,
  toStoredNotes,
  updatedNotes,
} from "../../src/standby/notes.ts";

const EMPTY = storedNotesOrDefaults(null);
const PHASE_FIELDS = {
  isLoading: true,
  hasParted: true,
  wasUnrelated: true,
  heldBecause: "restored",
  isTakingOver: true,
  sealedMs: 5,
  isSourceLost: true,
};

function stateWith(fields: object, isOpen: boolean = false): StandbyState {
  return { isOpen, loads: 1, notes: { ...EMPTY, ...fields } } as StandbyState;
}

test.each(Object.keys(EMPTY).filter((name) => !(name in PHASE_FIELDS)))(
  "the stored field %s is written as it was read",
  (name) => {
    const state = stateWith({ [name]: "changed" });
    expect(toStoredNotes(readStandbyNotes(state))).toEqual(storedNotesOrDefaults(state));
  },
);

test.each([false, true])(
  "any combination of stored flags is a phase that can be stored again (open: %p)",
  (isOpen) => {
    const fields = Object.entries(PHASE_FIELDS);
    for (let bits = 0; bits < 2 ** fields.length; bits++) {
      const notes = readStandbyNotes(
        stateWith(Object.fromEntries(fields.filter((_, at) => (bits >> at) & 1)), isOpen),
      );
      expect(readStandbyNotes(stateWith(toStoredNotes(notes), isOpen))).toEqual(notes);
    }
  },
);

test("an update keeps the other fields of its subject", () => {
  const notes = updatedNotes(readStandbyNotes(stateWith({ usersMark: "true 7" })), {
    users: { isCopyingDisabled: true },
  });
  expect(toStoredNotes(notes)).toEqual({ ...EMPTY, usersMark: "true 7", hasFrozenUsers: true });
});
