import { SequenceMap } from "../../../base/sequence-map.ts";

/** A map whose keys are the ids of routed calls. */
export class CallMap<V> {
  /** No map is empty but `#last`. */
  readonly #byRouter = new Map<number, SequenceMap<V>>();
  /** Calls of one router mostly come in a row, and its id is a double, which a Map is slow to find. */
  #lastId = 0;
  #last: SequenceMap<V> | undefined;

  get(routerId: number, routerCall: number): V | undefined {
    return this.#callsOf(routerId)?.get(routerCall);
  }

  set(routerId: number, routerCall: number, value: V): void {
    let calls = this.#callsOf(routerId);
    if (calls === undefined) this.#byRouter.set(routerId, (this.#last = calls = new SequenceMap()));
    calls.set(routerCall, value);
  }

  delete(routerId: number, routerCall: number): void {
    this.#callsOf(routerId)?.delete(routerCall);
  }

  /** The map may change meanwhile. */
  values(): readonly V[] {
    return [...this.#byRouter.values()].flatMap((calls) => calls.values());
  }

  #callsOf(routerId: number): SequenceMap<V> | undefined {
    if (routerId === this.#lastId) return this.#last;
    if (this.#last?.size === 0) this.#byRouter.delete(this.#lastId);
    this.#lastId = routerId;
    return (this.#last = this.#byRouter.get(routerId));
  }
}
