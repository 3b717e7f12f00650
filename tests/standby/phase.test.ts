import { expect, test } from "bun:test";
import type { StandbyNotes, StandbyState } from "../../src/net/wire/wire.ts";
import { readStandbyNotes, storedNotesOrDefaults, toStoredNotes } from "../../src/standby/notes.ts";
import { nextPhase, phaseOf, type StandbyPhaseEvent, type Phase } from "../../src/standby/phase.ts";

const HELD: Phase = { name: "held", reason: "restored" };
const SEALED: Phase = { name: "sealed", atMs: 5 };
const PHASES: Phase[] = [{ name: "loading" }, { name: "following" }, HELD, { name: "fenced" }, SEALED];
const PLAIN = ["loadBegun", "loadGivenUp", "loaded", "continued", "fencing", "unfenced"] as const;
const OBSERVATIONS: StandbyPhaseEvent[] = [
  ...PLAIN.map((kind) => ({ kind })),
  { kind: "opened", isSourceLost: true },
  { kind: "changed" },
  { kind: "parted", reason: "empty" },
  { kind: "copied", atMs: 9 },
];

function stateWith(notes: Partial<StandbyNotes>, fields: Partial<StandbyState> = {}): StandbyState {
  return {
    isOpen: false,
    loads: 1,
    notes: { ...storedNotesOrDefaults(null), ...notes },
    ...fields,
  } as StandbyState;
}

function phaseNotes(phase: Phase): StandbyNotes {
  return toStoredNotes({ ...readStandbyNotes(null), phase });
}

function exitsOf(phase: Phase): readonly string[] {
  return OBSERVATIONS.filter((each) => nextPhase(phase, each).name !== phase.name).map(({ kind }) => kind);
}

test.each(PHASES)("the notes keep the phase $name", (phase) => {
  expect(phaseOf(stateWith(phaseNotes(phase)))).toEqual(phase);
});

test.each<[Partial<StandbyNotes>, Partial<StandbyState>, Phase["name"]]>([
  [{}, { loads: 0 }, "loading"],
  [{ hasParted: true, isLoading: true }, {}, "held"],
  [{ wasUnrelated: true }, {}, "held"],
  [{ sealedMs: 5 }, { isOpen: true }, "open"],
])("the notes %j of release 0.4 with %j mean %s", (notes, fields, name) => {
  expect(phaseOf(stateWith(notes, fields)).name).toBe(name);
});

test("Y4: a load that is only begun, or a fence, does not release a held standby", () => {
  expect(exitsOf(HELD)).toEqual(["loaded", "continued", "opened"]);
});

test("Y5: only a complete copy behind a fence seals a standby", () => {
  const ways = PHASES.filter((phase) => phase !== SEALED).flatMap((phase) =>
    OBSERVATIONS.filter((each) => nextPhase(phase, each).name === "sealed").map(({ kind }) => [
      phase.name,
      kind,
    ]),
  );
  expect(ways).toEqual([["fenced", "copied"]]);
});

test("Y5: each doubt breaks the seal, and a new claim or connection does not", () => {
  expect(exitsOf(SEALED)).toEqual(["loadBegun", "unfenced", "opened", "changed", "parted"]);
  expect(phaseNotes(nextPhase(SEALED, { kind: "changed" }))).toMatchObject({
    sealedMs: 0,
    isTakingOver: true,
  });
  expect(nextPhase(SEALED, { kind: "copied", atMs: 9 })).toEqual({ name: "sealed", atMs: 9 });
});

test.each(PHASES.slice(1, -1))(
  "Y5: opening a standby that is $name is a bug, unless its source is lost",
  (phase) => {
    expect(() => nextPhase(phase, { kind: "opened", isSourceLost: false })).toThrow("only if it is sealed");
    expect(nextPhase(phase, { kind: "opened", isSourceLost: true })).toEqual({
      name: "open",
      isSourceLost: true,
    });
  },
);

test("a sealed standby opens", () => {
  expect(nextPhase(SEALED, { kind: "opened", isSourceLost: false })).toEqual({
    name: "open",
    isSourceLost: false,
  });
});

test("an open standby stays open", () => {
  expect(exitsOf({ name: "open", isSourceLost: false })).toEqual([]);
});
