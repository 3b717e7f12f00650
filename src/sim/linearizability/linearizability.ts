/**
 * Checks whether a history is linearizable: whether there is one order of all operations, each at a time between its
 * invocation and its completion, in which every answer is correct (Herlihy and Wing, "Linearizability", 1990). A history is
 * linearizable if and only if the operations on each key are, so the keys are checked one by one. The store is
 * assumed to start empty.
 *
 * The explanation of a violation is as short as possible:
 *
 *   key "x" is linearizable until this completes:
 *     c: get -> "1" [20, 25]
 *   The longest order found has 1 operation:
 *     a: put "1" [0, 5]
 *   Then the value is "1", and none of these can come next:
 *     b: put "2" [10, 15]: would overwrite "1", which is still needed
 *     c: get -> "1" [20, 25]: comes after b: put "2" [10, 15]
 */
import { completedAt, describeOperation, describeValue, type HistoryOperation } from "./history.ts";
import { searchLinearization, type DeadEnd } from "./linearization-search.ts";
import { SearchBudget } from "./pending-accesses.ts";
import { modelKeyHistoryAsRegister, type RegisterAccess } from "./register-access.ts";

export type Verdict =
  | { readonly kind: "linearizable" }
  /** The operations on `key` are not linearizable. `explanation` holds the lines of text that show why. */
  | { readonly kind: "violation"; readonly key: string; readonly explanation: readonly string[] }
  /** The search exceeded its step limit. Callers must treat this as a failure, because a violation has not been ruled out. */
  | { readonly kind: "undecided"; readonly key: string };

export interface CheckOptions {
  /**
   * The maximum number of search steps per key. A step takes about 10 ns and at most a few bytes. A history of 20
   * clients that write distinct values needs fewer than 100 steps per operation.
   */
  readonly maxSteps?: number;
}

const DEFAULT_MAX_STEPS = 50_000_000;

/**
 * Checks the operations, which may be in any order, key by key. A violation on one key takes precedence over an
 * undecided search on another.
 */
export function checkLinearizability(
  operations: readonly HistoryOperation[],
  options: CheckOptions = {},
): Verdict {
  const { maxSteps = DEFAULT_MAX_STEPS } = options;
  let verdict: Verdict = { kind: "linearizable" };
  for (const [key, ofKey] of Map.groupBy(operations, (operation) => operation.key)) {
    const result = searchLinearization(modelKeyHistoryAsRegister(ofKey), new SearchBudget(maxSteps));
    if (result.kind === "impossible") {
      return { kind: "violation", key, explanation: explainViolation(key, ofKey, result.deadEnd, maxSteps) };
    }
    if (result.kind === "outOfBudget" && verdict.kind === "linearizable")
      verdict = { kind: "undecided", key };
  }
  return verdict;
}

/** An explanation lists at most this many operations per section. */
const MAX_LISTED_OPERATIONS = 12;

/** The shortest prefix of a history that is not linearizable. */
interface NonLinearizableHistoryPrefix {
  readonly operations: readonly HistoryOperation[];
  readonly endTime: number;
  readonly deadEnd: DeadEnd;
}

/** Returns lines that explain why the `operations` on one key are not linearizable. `deadEnd` is where the search failed. */
function explainViolation(
  key: string,
  operations: readonly HistoryOperation[],
  deadEnd: DeadEnd,
  maxSteps: number,
): readonly string[] {
  const beginning = shortestViolation(operations, deadEnd, maxSteps);
  const { linearized, currentValue, remainingAccesses } = beginning.deadEnd;
  const last = beginning.operations.filter((operation) => completedAt(operation) === beginning.endTime);
  const blocked = remainingAccesses
    .filter(({ definitelyTookEffect }) => definitelyTookEffect)
    .toSorted((a, b) => a.latestPossibleEffectTime - b.latestPossibleEffectTime);
  const holds = currentValue === null ? "one that no operation needs" : describeValue(currentValue.value);
  return [
    `key ${JSON.stringify(key)} is linearizable until ${last.length === 1 ? "this completes" : "these complete"}:`,
    ...last.map((operation) => `  ${describeOperation(operation)}`),
    `The longest order found has ${linearized.length} operation${linearized.length === 1 ? "" : "s"}:`,
    ...(linearized.length > MAX_LISTED_OPERATIONS ? ["  …"] : []),
    ...linearized.slice(-MAX_LISTED_OPERATIONS).map(({ operation }) => `  ${describeOperation(operation)}`),
    `Then the value is ${holds}, and none of these can come next:`,
    ...blocked
      .slice(0, MAX_LISTED_OPERATIONS)
      .map((access) => `  ${explainWhyBlocked(access, blocked, beginning.deadEnd)}`),
    ...(blocked.length > MAX_LISTED_OPERATIONS ? ["  …"] : []),
  ];
}

/**
 * Finds the shortest prefix of the history that is not linearizable. Bisection works because every longer prefix is not
 * linearizable either.
 */
function shortestViolation(
  operations: readonly HistoryOperation[],
  deadEnd: DeadEnd,
  maxSteps: number,
): NonLinearizableHistoryPrefix {
  const times = operations.map(completedAt).filter((at) => at !== null);
  const completions = [...new Set(times)].toSorted((a, b) => a - b);
  let [low, high] = [0, completions.length - 1];
  let shortest: NonLinearizableHistoryPrefix = {
    operations,
    endTime: completions[high] ?? Infinity,
    deadEnd,
  };
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    const until = completions[middle] ?? Infinity;
    const begun = operations.filter(({ invokedAt }) => invokedAt <= until);
    const beginning = begun.map((operation) => operationAsOf(operation, until));
    const result = searchLinearization(modelKeyHistoryAsRegister(beginning), new SearchBudget(maxSteps));
    if (result.kind === "impossible") {
      shortest = { operations: beginning, endTime: until, deadEnd: result.deadEnd };
      high = middle;
    } else {
      low = middle + 1;
    }
  }
  return shortest;
}

/** Returns the operation as it was known at `until`: without an outcome, if it completed later. */
function operationAsOf(operation: HistoryOperation, until: number): HistoryOperation {
  if ((completedAt(operation) ?? until) <= until) return operation;
  if (operation.kind === "get") return { ...operation, outcome: { kind: "unanswered" } };
  return { ...operation, outcome: { kind: "unknown" } };
}

/**
 * Explains why an operation cannot be linearized next. The second argument lists the accesses that must still be
 * linearized, sorted by completion time.
 */
function explainWhyBlocked(
  access: RegisterAccess,
  [first]: readonly RegisterAccess[],
  { currentValue, remainingAccesses }: DeadEnd,
): string {
  const { operation, earliestPossibleEffectTime, valueRead } = access;
  const what = describeOperation(operation);
  if (first !== undefined && first.latestPossibleEffectTime < earliestPossibleEffectTime) {
    return `${what}: comes after ${describeOperation(first.operation)}`;
  }
  if (valueRead !== null && valueRead !== currentValue) {
    const absent = remainingAccesses.every(({ valueWritten }) => valueWritten !== valueRead);
    return `${what}: ${absent ? "no operation is left that writes" : "needs"} ${describeValue(valueRead.value)}`;
  }
  if (currentValue === null) return `${what}: leads to no complete order`;
  return `${what}: would overwrite ${describeValue(currentValue.value)}, which is still needed`;
}
