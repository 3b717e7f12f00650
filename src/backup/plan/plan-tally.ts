import type { ByteString } from "../../base/byte-string.ts";
import type { PlannedWrite } from "./planned-write.ts";

/**
 * What a plan does with a key.
 * - put, delete: the plan writes the key.
 * - unchanged: the key already has the wanted value.
 * - changedAgain: skipped, because a later write has changed the key.
 * - historyMissing: skipped, because the key is absent, and the history that would show a later deletion is compacted.
 * - leased: skipped, because the key has a lease, or its wanted value had one.
 * - tooLarge: skipped, because a Txn with the value exceeds the request size limit.
 */
export type KeyOutcome =
  "put" | "delete" | "unchanged" | "changedAgain" | "historyMissing" | "leased" | "tooLarge";

export const SKIP_REASONS = [
  "changedAgain",
  "historyMissing",
  "tooLarge",
  "leased",
] as const satisfies readonly KeyOutcome[];

/** The maximum number of keys listed per outcome. Further keys are only counted. */
const MAX_LISTED_KEYS_PER_REASON = 10_000;
const MAX_EXAMPLE_WRITES = 20;

/** Counts the keys of a plan by outcome, before or after its writes. Keeps the first written and skipped keys for the report. */
export class PlanTally {
  readonly counts: Record<KeyOutcome, number> = {
    put: 0,
    delete: 0,
    unchanged: 0,
    changedAgain: 0,
    historyMissing: 0,
    leased: 0,
    tooLarge: 0,
  };
  readonly skippedKeys: Readonly<Record<(typeof SKIP_REASONS)[number], ByteString[]>> = {
    changedAgain: [],
    historyMissing: [],
    tooLarge: [],
    leased: [],
  };
  /** The keys that were recreated although another client has, or may have, put and deleted them just before. */
  readonly keysToCheck: ByteString[] = [];
  /** The first MAX_EXAMPLE_WRITES writes, for display. */
  readonly exampleWrites: PlannedWrite[] = [];
  /** The longest common prefix of the written keys; null if no key is written. */
  commonPrefix: ByteString | null = null;

  get writeCount(): number {
    return this.counts.put + this.counts.delete;
  }

  get totalKeyCount(): number {
    return Object.values(this.counts).reduce((sum, count) => sum + count);
  }

  add(step: PlannedWrite, outcome: KeyOutcome): void {
    this.counts[outcome] += 1;
    if (outcome === "unchanged") return;
    if (outcome !== "put" && outcome !== "delete") {
      if (this.counts[outcome] <= MAX_LISTED_KEYS_PER_REASON) this.skippedKeys[outcome].push(step.key);
      return;
    }
    if (this.exampleWrites.length < MAX_EXAMPLE_WRITES) this.exampleWrites.push(step);
    let prefix = (this.commonPrefix ?? step.key).slice(0, step.key.length);
    while (!step.key.startsWith(prefix)) prefix = prefix.slice(0, -1);
    this.commonPrefix = prefix;
  }
}
