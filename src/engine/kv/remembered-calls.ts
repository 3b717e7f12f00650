import { SequenceMap } from "../../base/sequence-map.ts";
import { FifoList, type Link } from "./fifo-list.ts";
import { RunningDigest } from "./running-digest.ts";
import type { RememberedCall } from "./sessions.ts";

/** The calls that Sessions remembers, in the order of the log. Every routed write passes through here, so it builds no names. */
export class RememberedCalls {
  readonly #byRouter = new Map<number, SequenceMap<Link<RememberedCall>>>();
  readonly #list = new FifoList<RememberedCall>();
  readonly #digest = new RunningDigest();

  get size(): number {
    return this.#list.size;
  }

  get oldest(): RememberedCall | null {
    return this.#list.oldest;
  }

  get(routerId: number, routerCall: number): RememberedCall | undefined {
    return this.#byRouter.get(routerId)?.get(routerCall)?.value;
  }

  /** Adds a call that is not remembered. */
  add(call: RememberedCall): void {
    let calls = this.#byRouter.get(call.routerId);
    if (calls === undefined) this.#byRouter.set(call.routerId, (calls = new SequenceMap()));
    calls.set(call.routerCall, this.#list.add(call));
    if (this.#digest.isRead) this.#toggle(call);
  }

  delete(routerId: number, routerCall: number): void {
    const calls = this.#byRouter.get(routerId);
    const link = calls?.get(routerCall);
    if (calls === undefined || link === undefined) return;
    calls.delete(routerCall);
    if (calls.size === 0) this.#byRouter.delete(routerId);
    this.#list.remove(link);
    if (this.#digest.isRead) this.#toggle(link.value);
  }

  /** Returns the present calls, oldest first, which can be read later. */
  freeze(): Iterable<readonly [name: string, call: RememberedCall]> {
    const calls = this.#list.values();
    return { [Symbol.iterator]: () => calls.values().map((call) => [nameOf(call), call] as const) };
  }

  /** For tests: see RunningDigest. */
  digest(): bigint {
    return this.#digest.read(this.#digest.isRead ? [] : this.freeze());
  }

  #toggle(call: RememberedCall): void {
    this.#digest.toggle(nameOf(call), () => call);
  }
}

function nameOf({ routerId, routerCall }: RememberedCall): string {
  return `${routerId}/${routerCall}`;
}
