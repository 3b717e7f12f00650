import { SequentialIdMap } from "../../../base/sequence-map.ts";

/** The only call of a sender. A SequentialIdMap would take several times the memory, and each short-lived client leaves one call. */
interface OnlyCall<V> {
  readonly routerCall: number;
  readonly value: V;
}

/** A map keyed by a write's retry id: the id of its sender (`routerId`) and the sender's sequence number (`routerCall`). */
export class CallMap<V> {
  /** The calls of each sender, such as a frontend, by sequence number. A sender is removed with its last call. */
  readonly #byRouter = new Map<number, SequentialIdMap<V> | OnlyCall<V>>();
  /** The sender that was looked up last. The writes of a batch have the same sender, so they share one lookup. */
  #lastRouterId = NaN;
  #lastCalls: SequentialIdMap<V> | OnlyCall<V> | undefined;

  get(routerId: number, routerCall: number): V | undefined {
    const calls = this.#callsOf(routerId);
    if (calls instanceof SequentialIdMap) return calls.get(routerCall);
    return calls?.routerCall === routerCall ? calls.value : undefined;
  }

  /** Returns the value stored for a sender's highest sequence number. */
  valueAtHighestCallNumber(routerId: number): V | undefined {
    const calls = this.#callsOf(routerId);
    return calls && valuesOf(calls).at(-1);
  }

  set(routerId: number, routerCall: number, value: V): void {
    const calls = this.#callsOf(routerId);
    if (calls instanceof SequentialIdMap) return calls.set(routerCall, value);
    if (calls === undefined) return this.#replaceCalls(routerId, { routerCall, value });
    const several = new SequentialIdMap<V>();
    several.set(calls.routerCall, calls.value);
    several.set(routerCall, value);
    this.#replaceCalls(routerId, several);
  }

  delete(routerId: number, routerCall: number): void {
    const calls = this.#callsOf(routerId);
    if (calls instanceof SequentialIdMap) {
      calls.delete(routerCall);
      if (calls.size === 0) this.#replaceCalls(routerId, undefined);
    } else if (calls?.routerCall === routerCall) this.#replaceCalls(routerId, undefined);
  }

  /** Returns a copy of the values, so the caller may modify the map while iterating. */
  values(): readonly V[] {
    return [...this.#byRouter.values()].flatMap(valuesOf);
  }

  #callsOf(routerId: number): SequentialIdMap<V> | OnlyCall<V> | undefined {
    if (routerId !== this.#lastRouterId) {
      this.#lastRouterId = routerId;
      this.#lastCalls = this.#byRouter.get(routerId);
    }
    return this.#lastCalls;
  }

  #replaceCalls(routerId: number, calls: SequentialIdMap<V> | OnlyCall<V> | undefined): void {
    if (calls === undefined) this.#byRouter.delete(routerId);
    else this.#byRouter.set(routerId, calls);
    this.#lastRouterId = routerId;
    this.#lastCalls = calls;
  }
}

function valuesOf<V>(calls: SequentialIdMap<V> | OnlyCall<V>): readonly V[] {
  return calls instanceof SequentialIdMap ? calls.values() : [calls.value];
}
