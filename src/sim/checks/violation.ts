/** The properties that the simulator checks, by the names that reports use. The first five are from Raft, figure 3. */
export type CheckedProperty =
  | "Election Safety"
  | "Leader Append-Only"
  | "Log Matching"
  | "Leader Completeness"
  | "State Machine Safety"
  | "One vote per term"
  | "No vote before catching up"
  | "Durable before acknowledged"
  | "Durable on a majority before committed"
  | "Committed before acknowledged"
  | "Applied once"
  | "Server invariants"
  | "Recovery"
  | "Membership"
  | "Leadership transfer"
  | "Bounded queues"
  | "Quiet means empty"
  | "Bounded log"
  | "Bounded files"
  | "Bounded history"
  | "Full disk"
  | "Damage is found"
  | "Damage is repaired"
  | "Last copy is kept"
  | "Nothing is forgotten"
  | "Foreign files are untouched"
  | "Everything is served again"
  | "A majority serves"
  | "Leader stays"
  | "A good member leads"
  | "One cluster"
  | "Wanted size is reached"
  | "Wanted members stay"
  | "No exit loop"
  | "Ports stay open"
  | "Restores are true"
  | "Histories stay apart"
  | "Green means proven"
  | "Gaps are reported"
  | "Log is kept for archives"
  | "Check passes again"
  | "Standby is true"
  | "Standby is passive"
  | "Standby catches up"
  | "Source is spared"
  | "Takeover is safe"
  | "No false error"
  | "Linearizable reads"
  | "Linearizability"
  | "Revisions"
  | "Stamps"
  | "Equal hashes"
  | "Watches"
  | "Leases"
  | "Locks"
  | "Users"
  | "Rights"
  | "History"
  | "Sizes"
  | "Log feed"
  | "Alarms"
  | "Limits"
  | "Upgrades wait"
  | "Leader without a majority steps down"
  | "Follower without a leader starts an election"
  | "A leader is elected"
  | "Pending requests are answered"
  | "Stable leader"
  | "Convergence"
  | "No crash";

/** The first violation of a run. It ends the run. */
export class Violation extends Error {
  override readonly name = "Violation";
  readonly property: CheckedProperty;

  constructor(property: CheckedProperty, message: string) {
    super(message);
    this.property = property;
  }
}

/** Converts a thrown error to a Violation. An unexpected error violates the property "No crash". */
export function errorToViolation(error: unknown): Violation {
  if (error instanceof Violation) return error;
  return new Violation("No crash", error instanceof Error ? (error.stack ?? error.message) : String(error));
}

/** Throws a Violation if the property does not hold. */
export function check(property: CheckedProperty, holds: boolean, message: () => string): void {
  if (!holds) throw new Violation(property, message());
}
