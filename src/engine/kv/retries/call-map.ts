import { SequenceMap } from "../../../base/sequence-map.ts";

/** A map whose keys are the ids of routed calls. */
export class CallMap<V> {
  /** No map is empty. */
  readonly #byRouter = new Map<number, SequenceMap<V>>();
  /** The router that was asked for last, and its calls. Writes come in batches, and ids are slow keys: most exceed 32 bits. */
  #lastId = NaN;
  #last: SequenceMap<V> | undefined;

  get(routerId: number, routerCall: number): V | undefined {
    return this.#callsOf(routerId)?.get(routerCall);
  }

  set(routerId: number, routerCall: number, value: V): void {
    let calls = this.#callsOf(routerId);
    if (calls === undefined) this.#byRouter.set(routerId, (calls = this.#last = new SequenceMap()));
    calls.set(routerCall, value);
  }

  delete(routerId: number, routerCall: number): void {
    const calls = this.#callsOf(routerId);
    calls?.delete(routerCall);
    if (calls?.size !== 0) return;
    this.#byRouter.delete(routerId);
    this.#last = undefined;
  }

  #callsOf(routerId: number): SequenceMap<V> | undefined {
    if (routerId !== this.#lastId) this.#last = this.#byRouter.get(routerId);
    this.#lastId = routerId;
    return this.#last;
  }

  /** The map may change meanwhile. */
  values(): readonly V[] {
    return [...this.#byRouter.values()].flatMap((calls) => calls.values());
  }
}
