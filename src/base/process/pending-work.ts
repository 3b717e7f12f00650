/**
 * Every budget, queue and table of pending calls declares itself here, once, when it is created. The simulator checks
 * that all of them become empty when the clients are quiet (rule I3). Outside the simulator, nothing is recorded.
 */

export interface PendingWork {
  /** What is counted, in the plural, such as "slots of the gate". */
  readonly what: string;
  readonly count: () => number;
}

let onDeclared: ((work: PendingWork) => void) | null = null;

export function declarePendingWork(what: string, count: () => number): void {
  onDeclared?.({ what, count });
}

/** Lets the simulator collect the declarations. */
export function collectPendingWorkWith(collect: (work: PendingWork) => void): void {
  onDeclared = collect;
}
