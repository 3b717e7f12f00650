import { SequentialIdMap } from "../../../base/sequence-map.ts";

/** A map keyed by a write's retry id: the id of its sender (`routerId`) and the sender's sequence number (`routerCall`). */
export class CallMap<V> {
  /** The calls of each sender, such as a frontend, by sequence number. An inner map is removed when it becomes empty. */
  readonly #byRouter = new Map<number, SequentialIdMap<V>>();

  get(routerId: number, routerCall: number): V | undefined {
    return this.#byRouter.get(routerId)?.get(routerCall);
  }

  /** Returns the value stored for a sender's highest sequence number. */
  valueAtHighestCallNumber(routerId: number): V | undefined {
    return this.#byRouter.get(routerId)?.values().at(-1);
  }

  set(routerId: number, routerCall: number, value: V): void {
    let calls = this.#byRouter.get(routerId);
    if (calls === undefined) this.#byRouter.set(routerId, (calls = new SequentialIdMap()));
    calls.set(routerCall, value);
  }

  delete(routerId: number, routerCall: number): void {
    const calls = this.#byRouter.get(routerId);
    calls?.delete(routerCall);
    if (calls?.size === 0) this.#byRouter.delete(routerId);
  }

  /** Returns a copy of the values, so the caller may modify the map while iterating. */
  values(): readonly V[] {
    return [...this.#byRouter.values()].flatMap((calls) => calls.values());
  }
}
