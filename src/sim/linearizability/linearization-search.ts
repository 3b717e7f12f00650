/**
 * Searches for a linearization of a register's accesses. This is the search of Wing and Gong with the memoisation of
 * Lowe, plus pruning that is specific to registers.
 *
 * These steps are taken as soon as real-time order allows, and never need backtracking:
 *
 *   1. Linearize every plain read of the current value. It changes nothing.
 *   2. When a write is due, linearize every completed write whose value is never read. The next write hides it.
 *   3. When a write is due, linearize a write together with all accesses that read its value. If one of them is a
 *      compare-and-swap, the same must be possible for the value that it writes. No other access depends on this
 *      group, so any valid order could begin with it.
 *
 * The search branches only when no step applies: on the next write, on the next compare-and-swap, or on whether to
 * overwrite the current value. Among accesses that read and write the same values, it tries only the first to complete.
 * It never overwrites a value that must still be read and cannot be written again in time. So with distinct values and
 * no compare-and-swaps, a wrong branch fails at once, and a check takes polynomial time however many writes have an
 * unknown outcome.
 *
 * Only a violation among many concurrent writes of repeated values can take long. StepBudget limits that.
 */
import { PendingAccesses, type StepBudget } from "./pending-accesses.ts";
import type { RegisterAccess, Register, RegisterValue } from "./register-access.ts";

export type SearchResult =
  | { readonly kind: "ordered" }
  | { readonly kind: "impossible"; readonly deadEnd: DeadEnd }
  | { readonly kind: "outOfBudget" };

/** The longest partial linearization that a failed search found, and the operations that it could not add. */
export interface DeadEnd {
  /** The accesses that were ordered, in that order. */
  readonly placed: readonly RegisterAccess[];
  /** The register's value after `placed`; null if no remaining access needs it. */
  readonly held: RegisterValue | null;
  /** The register accesses that could not be linearized, sorted by invocation time. Includes those with an unknown outcome. */
  readonly unplaced: readonly RegisterAccess[];
}

/** A step of the search: linearize an access next, or "leave", which allows the register's current value to be overwritten. */
type Move = RegisterAccess | "leave";

/** A state to which the search can return, to try another move. */
interface Choice {
  readonly placedCount: number;
  readonly held: RegisterValue | null;
  readonly moves: readonly Move[];
  tried: number;
}

/** The longest partial linearization so far, kept to explain a violation. */
interface DeadEndNote {
  readonly placed: readonly RegisterAccess[];
  readonly held: RegisterValue | null;
  /** The number of completed operations that this partial linearization lacks. */
  readonly requiredCount: number;
}

/**
 * Searches for a linearization of the operations on one key. Each `Register` can be searched only once, because the
 * search mutates the counters in its values.
 */
export function searchLinearization(register: Register, budget: StepBudget): SearchResult {
  const unplaced = unsatisfiable(register);
  if (unplaced.length === 0) return new LinearizationSearch(register, budget).run();
  return { kind: "impossible", deadEnd: { placed: [], held: register.initial, unplaced } };
}

/** Returns the reads that completed before any write of their value was invoked. No linearization can contain them. */
function unsatisfiable({ accesses, initial }: Register): readonly RegisterAccess[] {
  const firstSetAt = new Map<RegisterValue, number>([[initial, -Infinity]]);
  for (const { sets, start } of accesses) {
    if (sets !== null && !firstSetAt.has(sets)) firstSetAt.set(sets, start);
  }
  return accesses.filter(({ needs, end, required }) => {
    return required && needs !== null && end < (firstSetAt.get(needs) ?? Infinity);
  });
}

class LinearizationSearch {
  readonly #pending: PendingAccesses;
  readonly #budget: StepBudget;
  readonly #visited: VisitedStates;
  readonly #choices: Choice[] = [];
  /** The register's current value; null if no remaining access needs it, so that a write comes next. */
  #currentValue: RegisterValue | null = null;
  readonly #accesses: readonly RegisterAccess[];
  #deadEnd: DeadEndNote = { placed: [], held: null, requiredCount: Infinity };

  constructor({ accesses, initial }: Register, budget: StepBudget) {
    this.#accesses = accesses;
    this.#pending = new PendingAccesses(accesses, budget);
    this.#budget = budget;
    this.#visited = new VisitedStates(budget);
    this.#setValue(initial);
  }

  run(): SearchResult {
    while (this.#pending.requiredCount > 0) {
      if (this.#budget.exhausted) return { kind: "outOfBudget" };
      if (!this.#advance() && !this.#backtrack()) return this.#impossible();
    }
    return { kind: "ordered" };
  }

  /** Makes the next move. Returns false if there is none, or if this state was visited before. */
  #advance(): boolean {
    const held = this.#currentValue;
    if (held !== null) return this.#choose(this.#movesFrom(held));
    const writes = this.#nextWrites();
    return writes.some((write) => this.#placeWithDependents(write)) || this.#choose(writes);
  }

  #choose(moves: readonly Move[]): boolean {
    const [first] = moves;
    if (first === undefined) {
      this.#noteDeadEnd();
      return false;
    }
    if (moves.length > 1) {
      if (!this.#visited.add(this.#pending, this.#currentValue)) return false;
      this.#choices.push({
        placedCount: this.#pending.placedCount,
        held: this.#currentValue,
        moves,
        tried: 1,
      });
    }
    this.#applyMove(first);
    return true;
  }

  /** Returns to the last choice with an untried move and makes that move. Returns false if there is none. */
  #backtrack(): boolean {
    for (let choice = this.#choices.at(-1); choice !== undefined; choice = this.#choices.at(-1)) {
      const move = choice.moves[choice.tried];
      this.#returnTo(choice.placedCount, choice.held);
      choice.tried += 1;
      if (choice.tried >= choice.moves.length) this.#choices.pop();
      if (move !== undefined) {
        this.#applyMove(move);
        return true;
      }
    }
    return false;
  }

  #applyMove(move: Move): void {
    if (move === "leave") {
      this.#releaseValue();
    } else {
      this.#pending.place(move);
      this.#setValue(move.sets);
    }
  }

  /** Sets the register's value, and linearizes every read of that value that real-time order allows next. */
  #setValue(value: RegisterValue | null): void {
    this.#currentValue = value;
    this.#pending.sweep(({ needs, sets }) => sets === null && needs === value);
  }

  /**
   * Allows the current value to be overwritten, and linearizes the writes whose values are never read. The next write
   * hides them.
   */
  #releaseValue(): void {
    this.#currentValue = null;
    this.#pending.sweep(({ needs, sets, required }) => required && needs === null && sets?.readerCount === 0);
  }

  #returnTo(placedCount: number, held: RegisterValue | null): void {
    this.#pending.undo(placedCount);
    this.#currentValue = held;
  }

  /**
   * Returns the possible moves while the register has the value `held`: each compare-and-swap that expects it, and
   * "leave" (overwrite it) if no read needs it or a later write can restore it in time.
   */
  #movesFrom(held: RegisterValue): readonly Move[] {
    const swaps = this.#nextSwaps(held);
    if (!this.#pending.isSetInTime(held)) return swaps;
    const optional = swaps.filter(({ required }) => !required);
    return [...swaps.filter(({ required }) => required), "leave", ...optional];
  }

  /** Returns the compare-and-swaps that expect `held` and can be linearized next, one for each new value. */
  #nextSwaps(held: RegisterValue): readonly RegisterAccess[] {
    if (held.readerCount === 0) return [];
    const swaps = new Map<RegisterValue, RegisterAccess>();
    this.#pending.sweep((access) => {
      if (access.needs === held) keepFirstToEnd(swaps, access);
      return false;
    });
    return [...swaps.values()];
  }

  /**
   * Returns the candidates for the next write: one for each value that a remaining operation reads, the earliest
   * deadline first.
   */
  #nextWrites(): readonly RegisterAccess[] {
    const writes = new Map<RegisterValue, RegisterAccess>();
    const urgency = new Map<RegisterValue, number>();
    this.#pending.sweep((access) => {
      const { needs, sets, end } = access;
      const value = needs ?? sets;
      if (value !== null) urgency.set(value, Math.min(end, urgency.get(value) ?? Infinity));
      if (needs === null && sets !== null && sets.readerCount > 0) keepFirstToEnd(writes, access);
      return false;
    });
    const urgencyOf = (value: RegisterValue): number => urgency.get(value) ?? Infinity;
    // `|| 0` handles two values without a deadline: Infinity - Infinity is NaN.
    const byUrgency = [...writes.keys()].toSorted((a, b) => urgencyOf(a) - urgencyOf(b) || 0);
    return byUrgency.map((value) => writes.get(value)).filter((write) => write !== undefined);
  }

  /**
   * Linearizes a write together with all reads and compare-and-swaps that depend on its value. Returns false, and
   * changes nothing, if that is not possible yet.
   */
  #placeWithDependents(write: RegisterAccess): boolean {
    const start = this.#pending.placedCount;
    this.#applyMove(write);
    while (this.#currentValue !== null && this.#currentValue.readerCount > 0) {
      const [swap] = this.#currentValue.readerCount === 1 ? this.#nextSwaps(this.#currentValue) : [];
      if (swap === undefined || !swap.required) {
        this.#returnTo(start, null);
        return false;
      }
      this.#applyMove(swap);
    }
    this.#releaseValue();
    return true;
  }

  #noteDeadEnd(): void {
    const { requiredCount, placed } = this.#pending;
    if (requiredCount < this.#deadEnd.requiredCount) {
      this.#deadEnd = { placed, held: this.#currentValue, requiredCount };
    }
  }

  #impossible(): SearchResult {
    const { placed, held } = this.#deadEnd;
    const isPlaced = new Set(placed);
    const unplaced = this.#accesses.filter((access) => !isPlaced.has(access));
    return { kind: "impossible", deadEnd: { placed, held, unplaced } };
  }
}

/** Stores `access` under the value that it writes, unless `kept` has a write of that value which completes no later. */
function keepFirstToEnd(kept: Map<RegisterValue, RegisterAccess>, access: RegisterAccess): void {
  if (access.sets === null) return;
  const first = kept.get(access.sets);
  if (first === undefined || access.end < first.end) kept.set(access.sets, access);
}

/**
 * Memoises the search's states. A state is the set of linearized accesses and the register's value. A new state is
 * skipped if a visited one differs only in having linearized fewer optional accesses (those with an unknown outcome):
 * any order that completes the new state would also complete the visited one.
 */
export class VisitedStates {
  /**
   * The visited states. The key encodes the register's value and the linearized required accesses; each bit set lists
   * linearized optional accesses.
   */
  readonly #visited = new Map<string, Uint32Array[]>();
  readonly #budget: StepBudget;

  constructor(budget: StepBudget) {
    this.#budget = budget;
  }

  /** Adds a state. Returns false if it need not be searched. */
  add({ placedRequired, placedOptional }: PendingAccesses, value: RegisterValue | null): boolean {
    const name = `${value?.id ?? 0}/${textOf(placedRequired)}`;
    const visited = this.#visited.get(name) ?? [];
    this.#budget.spend(STEPS_PER_STATE + (visited.length + 1) * placedOptional.length);
    if (visited.some((known) => isSubset(known, placedOptional))) return false;
    if (visited.length === 0) this.#visited.set(name, visited);
    visited.push(placedOptional.slice());
    return true;
  }
}

/**
 * The number of steps that remembering one state counts against the search's step limit, so that the limit also bounds
 * memory.
 */
const STEPS_PER_STATE = 50;

/**
 * Encodes a bit set as a short string. Omits leading all-one words and trailing zero words, which are common because
 * accesses are linearized roughly in time order.
 */
function textOf(bits: Uint32Array): string {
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
