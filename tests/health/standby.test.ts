import { expect, test } from "bun:test";
import { standbyLagMs, standbyProblems } from "../../src/health/standby.ts";
import type { StandbyNotes } from "../../src/net/wire/wire.ts";
import { eventsForStandbyStateChange } from "../../src/server/recording/standby.ts";
import { storedNotesOrDefaults } from "../../src/standby/notes.ts";

function stateAt(timeMs: number, changed: Partial<StandbyNotes> = {}, loads = 1) {
  const notes = {
    ...storedNotesOrDefaults(null),
    currentMs: 1000,
    lagMs: 20,
    reportedMs: 1020,
    equalMs: 500,
    compareByMs: 60_000,
    ...changed,
  };
  return { agent: 1, sequence: 1, loads, isOpen: false, revision: 5, compactedRevision: 0, timeMs, notes };
}

test.each([
  ["is current", stateAt(1500), []],
  ["has a silent agent", stateAt(7000), ["standbyBehind"]],
  ["has no snapshot", stateAt(1500, {}, 0), ["standbyBehind"]],
  ["has a source with another history", stateAt(1500, { hasParted: true }), ["standbyBehind"]],
  ["waits for users", stateAt(1500, { awaitsUsers: true }), ["standbyUsers"]],
  ["has frozen users", stateAt(1500, { awaitsUsers: true, hasFrozenUsers: true }), ["standbyUsers"]],
  ["differs", stateAt(1500, { differentRevision: 4 }), ["standbyDiffers"]],
  ["was never compared", stateAt(1500, { equalMs: 0 }), ["standbyUnproven"]],
  ["was compared too long ago", stateAt(1500, { compareByMs: 1400 }), ["standbyUnproven"]],
  ["is taking over", stateAt(1500, { isTakingOver: true }), ["sourceFenced"]],
])("the problems of a standby that %s", (_, state, kinds) => {
  expect<unknown>(standbyProblems(state).map(({ kind }) => kind)).toEqual(kinds);
});

test("the lag is the measured one, until no measurement follows", () => {
  expect([stateAt(1500), stateAt(4000), stateAt(1500, { isIdle: true })].map(standbyLagMs)).toEqual([
    20, 3000, 500,
  ]);
});

test("a held standby shows its reason, whatever has failed since", () => {
  const [held] = standbyProblems(stateAt(1500, { hasParted: true, heldBecause: "why", fault: "stopped" }));
  expect(held?.text).toBe("The standby is held: why.");
  expect(standbyProblems(stateAt(1500, { hasParted: true }))[0]?.text).toContain("--reload");
});

test.each([
  ["held", {}, { hasParted: true }],
  ["resumed", { hasParted: true }, {}],
  ["usersWait", {}, { awaitsUsers: true }],
  ["usersFrozen", {}, { hasFrozenUsers: true }],
  ["sealed", { isTakingOver: true }, { isTakingOver: true, sealedMs: 1 }],
])("the event %s is recorded once", (cause, before, after) => {
  expect(eventsForStandbyStateChange(stateAt(0, before), stateAt(0, after))).toMatchObject([{ cause }]);
  expect(eventsForStandbyStateChange(stateAt(0, after), stateAt(0, after))).toEqual([]);
});
