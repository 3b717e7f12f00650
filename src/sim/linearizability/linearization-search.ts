/**
 * Searches for a linearization of a register's accesses. This is the search of Wing and Gong with the memoisation of
 * Lowe, plus pruning that is specific to registers.
 *
 * The following steps are taken as soon as real-time order allows, and never need backtracking. Steps 2 and 3 apply
 * only once the search has decided to overwrite the current value.
 *
 *   1. Linearize every plain read of the current value. It changes nothing.
 *   2. Linearize every completed write whose value is never read. The next write hides it.
 *   3. Linearize a write and all accesses that read its value, as one group. If a reader is a compare-and-swap, the
 *      group must also include all readers of the swap's new value, and so on. No access outside the group reads the
 *      group's values, so any valid order stays valid if the group is moved to its front.
 *
 * The search branches only when no step applies: on the next write, on the next compare-and-swap, or on whether to
 * overwrite the current value. Two rules prune the branches:
 *
 *   - If several accesses read and write the same values, only the access with the earliest completion time is tried.
 *   - A value that must still be read is overwritten only if another write can restore it before that read completes.
 *
 * So with distinct values and no compare-and-swaps, a wrong branch fails at once, and a check takes polynomial time
 * however many writes have an unknown outcome. Only a violation among many concurrent writes of repeated values can
 * take long. SearchBudget limits that.
 */
import { UnlinearizedAccesses, type SearchBudget } from "./pending-accesses.ts";
import type { RegisterAccess, Register, RegisterValue } from "./register-access.ts";

export type SearchResult =
  | { readonly kind: "ordered" }
  | { readonly kind: "impossible"; readonly deadEnd: DeadEnd }
  | { readonly kind: "outOfBudget" };

/** The longest partial linearization that a failed search found, and the operations that it could not add. */
export interface DeadEnd {
  /** The register accesses that the search linearized, in linearization order. */
  readonly linearized: readonly RegisterAccess[];
  /** The register's value after `linearized`, or null if the search had already decided to overwrite that value. */
  readonly currentValue: RegisterValue | null;
  /** The register accesses that could not be linearized, sorted by invocation time. Includes those with an unknown outcome. */
  readonly remainingAccesses: readonly RegisterAccess[];
}

/**
 * A step of the search: either the access to linearize next, or "leave". With "leave", the search stops linearizing
 * accesses that read the register's current value, and goes on to the writes that overwrite it.
 */
type SearchMove = RegisterAccess | "leave";

/** A state to which the search can return, to try another move. */
interface BacktrackPoint {
  readonly linearizedCount: number;
  readonly currentValue: RegisterValue | null;
  readonly moves: readonly SearchMove[];
  triedMoveCount: number;
}

/** The longest partial linearization so far, kept to explain a violation. */
interface PartialLinearization {
  readonly linearized: readonly RegisterAccess[];
  readonly currentValue: RegisterValue | null;
  /** The number of completed operations that this partial linearization lacks. */
  readonly completedOpsLeftToLinearize: number;
}

/**
 * Searches for a linearization of the operations on one key. Each `Register` can be searched only once, because the
 * search mutates the counters in its values.
 */
export function searchLinearization(register: Register, budget: SearchBudget): SearchResult {
  const unplaced = findUnsatisfiableReads(register);
  if (unplaced.length === 0) return new LinearizationSearch(register, budget).run();
  return {
    kind: "impossible",
    deadEnd: { linearized: [], currentValue: register.initialValue, remainingAccesses: unplaced },
  };
}

/** Returns the reads that completed before any write of their value was invoked. No linearization can contain them. */
function findUnsatisfiableReads({ accesses, initialValue }: Register): readonly RegisterAccess[] {
  const firstSetAt = new Map<RegisterValue, number>([[initialValue, -Infinity]]);
  for (const { valueWritten, earliestPossibleEffectTime } of accesses) {
    if (valueWritten !== null && !firstSetAt.has(valueWritten))
      firstSetAt.set(valueWritten, earliestPossibleEffectTime);
  }
  return accesses.filter(({ valueRead, latestPossibleEffectTime, definitelyTookEffect }) => {
    return (
      definitelyTookEffect &&
      valueRead !== null &&
      latestPossibleEffectTime < (firstSetAt.get(valueRead) ?? Infinity)
    );
  });
}

class LinearizationSearch {
  readonly #unlinearizedAccesses: UnlinearizedAccesses;
  readonly #searchBudget: SearchBudget;
  readonly #visitedStates: VisitedStates;
  readonly #backtrackPoints: BacktrackPoint[] = [];
  /**
   * The register's current value. Null means that the search has decided to overwrite the value, so it must linearize a
   * write next.
   */
  #currentValue: RegisterValue | null = null;
  readonly #accesses: readonly RegisterAccess[];
  #bestPartialLinearization: PartialLinearization = {
    linearized: [],
    currentValue: null,
    completedOpsLeftToLinearize: Infinity,
  };

  constructor({ accesses, initialValue }: Register, budget: SearchBudget) {
    this.#accesses = accesses;
    this.#unlinearizedAccesses = new UnlinearizedAccesses(accesses, budget);
    this.#searchBudget = budget;
    this.#visitedStates = new VisitedStates(budget);
    this.#setValueAndLinearizeReads(initialValue);
  }

  run(): SearchResult {
    while (this.#unlinearizedAccesses.completedOpsLeftToLinearize > 0) {
      if (this.#searchBudget.isExhausted) return { kind: "outOfBudget" };
      if (!this.#tryExtendLinearization() && !this.#backtrack()) return this.#failureResult();
    }
    return { kind: "ordered" };
  }

  /** Makes the next `SearchMove`. Returns false if no move is possible, or if this state was visited before. */
  #tryExtendLinearization(): boolean {
    const currentValue = this.#currentValue;
    if (currentValue !== null) return this.#tryFirstMove(this.#possibleMovesGivenValue(currentValue));
    const writes = this.#candidateWrites();
    return writes.some((write) => this.#tryLinearizeWriteAndItsReaders(write)) || this.#tryFirstMove(writes);
  }

  #tryFirstMove(moves: readonly SearchMove[]): boolean {
    const [first] = moves;
    if (first === undefined) {
      this.#noteDeadEnd();
      return false;
    }
    if (moves.length > 1) {
      if (!this.#visitedStates.addIfUnexplored(this.#unlinearizedAccesses, this.#currentValue)) return false;
      this.#backtrackPoints.push({
        linearizedCount: this.#unlinearizedAccesses.linearizedCount,
        currentValue: this.#currentValue,
        moves,
        triedMoveCount: 1,
      });
    }
    this.#applySearchMove(first);
    return true;
  }

  /** Returns to the last choice with an untried move and makes that move. Returns false if there is none. */
  #backtrack(): boolean {
    for (
      let choice = this.#backtrackPoints.at(-1);
      choice !== undefined;
      choice = this.#backtrackPoints.at(-1)
    ) {
      const move = choice.moves[choice.triedMoveCount];
      this.#rewindTo(choice.linearizedCount, choice.currentValue);
      choice.triedMoveCount += 1;
      if (choice.triedMoveCount >= choice.moves.length) this.#backtrackPoints.pop();
      if (move !== undefined) {
        this.#applySearchMove(move);
        return true;
      }
    }
    return false;
  }

  #applySearchMove(move: SearchMove): void {
    if (move === "leave") {
      this.#clearValueAndLinearizeUnreadWrites();
    } else {
      this.#unlinearizedAccesses.linearize(move);
      this.#setValueAndLinearizeReads(move.valueWritten);
    }
  }

  /** Sets the register to `value`. Then linearizes the reads that returned `value`, as far as real-time order allows. */
  #setValueAndLinearizeReads(value: RegisterValue | null): void {
    this.#currentValue = value;
    this.#unlinearizedAccesses.linearizeEligibleAccessesIf(
      ({ valueRead, valueWritten }) => valueWritten === null && valueRead === value,
    );
  }

  /**
   * Clears the current value, which forces the search to choose a write as its next move. Also linearizes the writes
   * whose values are never read. That is safe here, because the next move overwrites them before any read.
   */
  #clearValueAndLinearizeUnreadWrites(): void {
    this.#currentValue = null;
    this.#unlinearizedAccesses.linearizeEligibleAccessesIf(
      ({ valueRead, valueWritten, definitelyTookEffect }) =>
        definitelyTookEffect && valueRead === null && valueWritten?.unlinearizedReaderCount === 0,
    );
  }

  #rewindTo(placedCount: number, currentValue: RegisterValue | null): void {
    this.#unlinearizedAccesses.rewindTo(placedCount);
    this.#currentValue = currentValue;
  }

  /**
   * Returns what the search can do next while the register holds `currentValue`:
   * - Linearize a compare-and-swap that expects this value.
   * - Decide to overwrite the value ("leave"). If a remaining read needs the value, this is possible only if another
   *   write can restore the value before that read completes.
   */
  #possibleMovesGivenValue(currentValue: RegisterValue): readonly SearchMove[] {
    const swaps = this.#candidateCasAccesses(currentValue);
    if (!this.#unlinearizedAccesses.canRestoreValueForPendingReads(currentValue)) return swaps;
    const optional = swaps.filter(({ definitelyTookEffect }) => !definitelyTookEffect);
    return [...swaps.filter(({ definitelyTookEffect }) => definitelyTookEffect), "leave", ...optional];
  }

  /**
   * Returns the compare-and-swaps that expect `currentValue` and can be linearized next. If several write the same
   * value, only the first to complete is returned.
   */
  #candidateCasAccesses(currentValue: RegisterValue): readonly RegisterAccess[] {
    if (currentValue.unlinearizedReaderCount === 0) return [];
    const swaps = new Map<RegisterValue, RegisterAccess>();
    this.#unlinearizedAccesses.linearizeEligibleAccessesIf((access) => {
      if (access.valueRead === currentValue) keepEarliestCompleted(swaps, access);
      return false;
    });
    return [...swaps.values()];
  }

  /**
   * Returns the writes that could be linearized next, one per value. Skips values that no remaining access reads. The
   * most urgent value comes first. A value's deadline is the earliest completion time among those of its reads and
   * writes that could be linearized next.
   */
  #candidateWrites(): readonly RegisterAccess[] {
    const writes = new Map<RegisterValue, RegisterAccess>();
    const urgency = new Map<RegisterValue, number>();
    this.#unlinearizedAccesses.linearizeEligibleAccessesIf((access) => {
      const { valueRead, valueWritten, latestPossibleEffectTime } = access;
      const value = valueRead ?? valueWritten;
      if (value !== null)
        urgency.set(value, Math.min(latestPossibleEffectTime, urgency.get(value) ?? Infinity));
      if (valueRead === null && valueWritten !== null && valueWritten.unlinearizedReaderCount > 0)
        keepEarliestCompleted(writes, access);
      return false;
    });
    const urgencyOf = (value: RegisterValue): number => urgency.get(value) ?? Infinity;
    // `|| 0` is needed when both times are Infinity, because Infinity - Infinity is NaN.
    const byUrgency = [...writes.keys()].toSorted((a, b) => urgencyOf(a) - urgencyOf(b) || 0);
    return byUrgency.map((value) => writes.get(value)).filter((write) => write !== undefined);
  }

  /**
   * Linearizes a write together with all reads and compare-and-swaps that depend on its value. Returns false, and
   * changes nothing, if that is not possible yet.
   */
  #tryLinearizeWriteAndItsReaders(write: RegisterAccess): boolean {
    const start = this.#unlinearizedAccesses.linearizedCount;
    this.#applySearchMove(write);
    while (this.#currentValue !== null && this.#currentValue.unlinearizedReaderCount > 0) {
      const [swap] =
        this.#currentValue.unlinearizedReaderCount === 1
          ? this.#candidateCasAccesses(this.#currentValue)
          : [];
      if (swap === undefined || !swap.definitelyTookEffect) {
        this.#rewindTo(start, null);
        return false;
      }
      this.#applySearchMove(swap);
    }
    this.#clearValueAndLinearizeUnreadWrites();
    return true;
  }

  #noteDeadEnd(): void {
    const { completedOpsLeftToLinearize, linearized } = this.#unlinearizedAccesses;
    if (completedOpsLeftToLinearize < this.#bestPartialLinearization.completedOpsLeftToLinearize) {
      this.#bestPartialLinearization = {
        linearized,
        currentValue: this.#currentValue,
        completedOpsLeftToLinearize,
      };
    }
  }

  #failureResult(): SearchResult {
    const { linearized, currentValue } = this.#bestPartialLinearization;
    const isPlaced = new Set(linearized);
    const unplaced = this.#accesses.filter((access) => !isPlaced.has(access));
    return { kind: "impossible", deadEnd: { linearized, currentValue, remainingAccesses: unplaced } };
  }
}

/** Updates `kept` with `access`. For each value, `kept` holds the write with the earliest completion time so far. */
function keepEarliestCompleted(kept: Map<RegisterValue, RegisterAccess>, access: RegisterAccess): void {
  if (access.valueWritten === null) return;
  const first = kept.get(access.valueWritten);
  if (first === undefined || access.latestPossibleEffectTime < first.latestPossibleEffectTime)
    kept.set(access.valueWritten, access);
}

/**
 * Memoises the search's states. A state is the set of linearized accesses and the register's value.
 *
 * A state can be skipped even without an exact match. Suppose that state A was visited, and that state B equals A
 * except that B has linearized additional accesses with an unknown outcome. Those accesses are optional, so any order
 * that completes B would also complete A. Searching B can therefore find nothing new.
 */
export class VisitedStates {
  /**
   * The visited states. Each map key encodes the register's value and which completed operations are linearized. The
   * map value has one bitmap for each visit with that key. The bitmap shows which of the operations with an unknown
   * outcome were linearized.
   */
  readonly #unknownOutcomeBitSetsByState = new Map<string, Uint32Array[]>();
  readonly #searchBudget: SearchBudget;

  constructor(budget: SearchBudget) {
    this.#searchBudget = budget;
  }

  /** Records a state as visited. Returns false instead if an earlier visit makes it unnecessary to search this state. */
  addIfUnexplored(
    { linearizedKnownOutcomeBits, linearizedUnknownOutcomeBits }: UnlinearizedAccesses,
    value: RegisterValue | null,
  ): boolean {
    const name = `${value?.id ?? 0}/${encodeBitSet(linearizedKnownOutcomeBits)}`;
    const visited = this.#unknownOutcomeBitSetsByState.get(name) ?? [];
    this.#searchBudget.spend(
      STEPS_CHARGED_PER_VISITED_STATE + (visited.length + 1) * linearizedUnknownOutcomeBits.length,
    );
    if (visited.some((known) => isSubset(known, linearizedUnknownOutcomeBits))) return false;
    if (visited.length === 0) this.#unknownOutcomeBitSetsByState.set(name, visited);
    visited.push(linearizedUnknownOutcomeBits.slice());
    return true;
  }
}

/** Each memoised state is charged this many steps, so that the search's step limit also bounds its memory. */
const STEPS_CHARGED_PER_VISITED_STATE = 50;

/**
 * Encodes a bit set as a short string. Omits leading all-one words and trailing zero words, which are common because
 * accesses are linearized roughly in time order.
 */
function encodeBitSet(bits: Uint32Array): string {
  let from = 0;
  while (bits[from] === 0xffff_ffff) from += 1;
  let to = bits.length;
  while (to > from && bits[to - 1] === 0) to -= 1;
  let text = `${from}/`;
  for (const word of bits.subarray(from, to)) text += String.fromCharCode(word >>> 16, word & 0xffff);
  return text;
}

function isSubset(known: Uint32Array, bits: Uint32Array): boolean {
  return known.every((word, i) => (word & ~(bits[i] ?? 0)) === 0);
}
