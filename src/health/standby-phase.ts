/** Reads the phase of a standby from its notes. standby/phase.ts explains the phases, and changes them. */
import type { StandbyState } from "../net/wire/wire.ts";

export const PHASES = ["loading", "following", "held", "fenced", "sealed", "open"] as const;

export interface Phase {
  readonly name: (typeof PHASES)[number];
  /** Of "held". */
  readonly reason?: string;
  /** Of "sealed": when the fence was last seen. */
  readonly atMs?: number;
}

export function phaseOf({ isOpen, loads, notes }: StandbyState): Phase {
  if (isOpen) return { name: "open" };
  if (notes === null || loads === 0) return { name: "loading" };
  if (notes.hasParted || notes.wasUnrelated) return { name: "held", reason: notes.heldBecause };
  if (notes.sealedMs > 0) return { name: "sealed", atMs: notes.sealedMs };
  if (notes.isTakingOver) return { name: "fenced" };
  return { name: notes.isLoading ? "loading" : "following" };
}
