/**
 * The phases of a standby. All transitions go through `nextPhase`.
 *
 * - loading: The standby has no data yet, or a snapshot is replacing its data.
 * - following: The agent copies each revision.
 * - held: The source's history has diverged, so the standby keeps its data until --reload.
 * - fenced: A takeover has begun. It has fenced the source (made it refuse writes), or is about to.
 * - sealed: The source is fenced and fully copied. The standby has recorded the source's cluster id, revision, users and members.
 * - open: The standby has taken over, and accepts writes.
 */
import { assert } from "../base/assert.ts";
import { standbyPhaseOf, type StandbyPhase } from "../health/standby-phase.ts";

export { standbyPhaseOf as phaseOf, type StandbyPhase as Phase };

export type StandbyPhaseEvent =
  | { readonly kind: "loadBegun" | "loadGivenUp" | "loaded" }
  /** A check has found that the source's history has not diverged from the standby's. */
  | { readonly kind: "continued" }
  | { readonly kind: "parted"; readonly reason: string }
  | { readonly kind: "fencing" | "unfenced" }
  | { readonly kind: "opened"; readonly isSourceLost: boolean }
  /** The source is fenced, and the standby has all its revisions, leases and users. */
  | { readonly kind: "copied"; readonly atMs: number }
  /** The source may have revisions, leases or users that the standby has not copied. */
  | { readonly kind: "changed" };

/**
 * The next phase for each phase and event. An event that is not listed leaves the phase unchanged. A standby normally
 * reaches "open" from "sealed", where its copy is complete. The other transitions to "open" are only for
 * --source-is-lost.
 */
const TRANSITIONS: Record<
  StandbyPhase["name"],
  Partial<Record<StandbyPhaseEvent["kind"], StandbyPhase["name"]>>
> = {
  loading: { loaded: "following", loadGivenUp: "following", parted: "held" },
  following: { loadBegun: "loading", parted: "held", fencing: "fenced", opened: "open" },
  held: { loaded: "following", continued: "following", parted: "held", opened: "open" },
  fenced: { copied: "sealed", unfenced: "following", parted: "held", opened: "open" },
  sealed: {
    copied: "sealed",
    changed: "fenced",
    loadBegun: "fenced",
    unfenced: "following",
    parted: "held",
    opened: "open",
  },
  open: {},
};

export function nextPhase(phase: StandbyPhase, phaseEvent: StandbyPhaseEvent): StandbyPhase {
  const name = TRANSITIONS[phase.name][phaseEvent.kind];
  if (name === undefined) return phase;
  if (name === "held") {
    assert(phaseEvent.kind === "parted", "only a diverged source holds a standby");
    return { name, reason: phaseEvent.reason };
  }
  if (name === "sealed") {
    assert(phaseEvent.kind === "copied", "only a complete copy seals a standby");
    return { name, atMs: phaseEvent.atMs };
  }
  if (name === "open") {
    assert(phaseEvent.kind === "opened", "only a takeover opens a standby");
    const { isSourceLost } = phaseEvent;
    assert(
      isSourceLost || phase.name === "sealed",
      "a standby opens only if it is sealed, or its source is lost",
    );
    return { name, isSourceLost };
  }
  return { name };
}

export function isTakingOver({ name }: StandbyPhase): boolean {
  return name === "fenced" || name === "sealed";
}
