/** The definition of the time without writes. */

/** The client begins a put at every member this often, whether or not earlier puts have ended. */
export const ROUND_MS = 200;
/** An acknowledgement that is late by no more than this is jitter. */
const JITTER_MS = 100;

export interface Span {
  readonly fromMs: number;
  readonly toMs: number;
}

/** Returns the pauses within `window`. A pause begins one round after an acknowledgement, when the next is due, and ends with the next. */
export function pausesIn(window: Span, acknowledgedMs: readonly number[]): readonly Span[] {
  const inside = acknowledgedMs.filter((ms) => ms > window.fromMs && ms < window.toMs);
  const ends = [...inside.toSorted((a, b) => a - b), window.toMs];
  return ends
    .map((toMs, at) => ({ fromMs: (ends[at - 1] ?? window.fromMs) + ROUND_MS, toMs }))
    .filter(({ fromMs, toMs }) => toMs - fromMs > JITTER_MS);
}

/** Returns the length of `spans` without the parts that lie in `excluded`. The spans of one list must not overlap. */
export function lengthOf(spans: readonly Span[], excluded: readonly Span[] = []): number {
  let sum = 0;
  for (const { fromMs, toMs } of spans) {
    sum += toMs - fromMs;
    for (const other of excluded)
      sum -= Math.max(0, Math.min(toMs, other.toMs) - Math.max(fromMs, other.fromMs));
  }
  return Math.round(sum);
}

/** "down": the schedule has stopped, paused or cut off the member. "removed": it is down, and the majority does not need it. */
type State = "up" | "down" | "removed";

/** Records which members the schedule itself keeps from serving. */
export class Downtime {
  readonly #changes: { readonly atMs: number; readonly states: ReadonlyMap<number, State> }[] = [];

  set(ids: readonly number[], state: State, atMs: number = performance.now()): void {
    const states = new Map(this.#changes.at(-1)?.states);
    for (const n of ids) states.set(n, state);
    this.#changes.push({ atMs, states });
  }

  isUp(member: number): boolean {
    return (this.#changes.at(-1)?.states.get(member) ?? "up") === "up";
  }

  /** Returns when two of the three members, or else `member`, were kept down. */
  spans(member: number = -1): readonly Span[] {
    return this.#changes.flatMap(({ atMs, states }, at) => {
      const hasMajority = [...states.values()].filter((state) => state === "down").length < 2;
      if (hasMajority && (states.get(member) ?? "up") === "up") return [];
      return [{ fromMs: atMs, toMs: this.#changes[at + 1]?.atMs ?? Infinity }];
    });
  }
}
