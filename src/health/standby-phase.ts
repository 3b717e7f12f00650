/**
 * Derives a standby's phase from the progress that its agent has stored. standby/phase.ts explains the phases and their
 * transitions.
 */
import type { StandbyState } from "../net/wire/wire.ts";

export const STANDBY_PHASES = ["loading", "following", "held", "fenced", "sealed", "open"] as const;

export type StandbyPhase =
  | { readonly name: "loading" }
  | { readonly name: "following" }
  /** The standby has stopped following and awaits an operator. `reason` says why; agents of release 0.4 leave it empty. */
  | { readonly name: "held"; readonly reason: string }
  | { readonly name: "fenced" }
  /**
   * The source cluster refuses writes, as in "fenced", and the standby has now copied all of its data. `atMs` is when
   * the source was last seen refusing writes.
   */
  | { readonly name: "sealed"; readonly atMs: number }
  /** `isSourceLost` is true after a takeover with --source-is-lost, which may have lost writes. */
  | { readonly name: "open"; readonly isSourceLost: boolean };

/**
 * Returns the standby's phase. The order of the checks matters, because release 0.4 can store the flags of several
 * phases at once.
 */
export function standbyPhaseOf({ isOpen, loads, notes }: StandbyState): StandbyPhase {
  if (isOpen) return { name: "open", isSourceLost: notes?.isSourceLost === true };
  if (notes === null || loads === 0) return { name: "loading" };
  if (notes.hasParted || notes.wasUnrelated) return { name: "held", reason: notes.heldBecause };
  if (notes.sealedMs > 0) return { name: "sealed", atMs: notes.sealedMs };
  if (notes.isTakingOver) return { name: "fenced" };
  return { name: notes.isLoading ? "loading" : "following" };
}
