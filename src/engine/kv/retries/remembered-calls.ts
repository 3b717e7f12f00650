import { CallMap } from "./call-map.ts";
import { FifoList, type FifoNode } from "./fifo-list.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import type { CommandRefusal } from "../commands/command.ts";
import type { Revision } from "../key-version.ts";

/** The original response to an operation, cached for retries. */
export interface CachedResponse {
  /** The store's revision after the operation. */
  readonly revision: Revision;
  /** The response without its header: see result-codec.ts. */
  readonly response: ByteString;
}

/** The record of an applied call, kept to recognize its retries. */
export interface RememberedCall {
  readonly routerId: number;
  readonly routerCall: number;
  /** The call's log index. */
  readonly logIndex: number;
  /** The response or refusal to return to a retry. If null, a retry learns only that the call was applied. */
  readonly answer: CachedResponse | CommandRefusal | null;
}

/** The applied calls, in log order. Lookups use the two numeric ids of a call, to avoid building a string key for every write. */
export class RememberedCalls {
  readonly #fifoNodesByCall = new CallMap<FifoNode<RememberedCall>>();
  readonly #list = new FifoList<RememberedCall>();

  get size(): number {
    return this.#list.size;
  }

  get oldest(): RememberedCall | null {
    return this.#list.oldest;
  }

  oldestFirst(): Generator<RememberedCall, void, undefined> {
    return this.#list.oldestFirst();
  }

  get(routerId: number, routerCall: number): RememberedCall | undefined {
    return this.#fifoNodesByCall.get(routerId, routerCall)?.value;
  }

  /** Returns the highest sequence number remembered for the sender `routerId`, or 0 if there is none. */
  highestCallNumber(routerId: number): number {
    return this.#fifoNodesByCall.valueAtHighestCallNumber(routerId)?.value.routerCall ?? 0;
  }

  /** Adds a call, which must not be present yet. */
  add(call: RememberedCall): void {
    this.#fifoNodesByCall.set(call.routerId, call.routerCall, this.#list.add(call));
  }

  delete(routerId: number, routerCall: number): void {
    const link = this.#fifoNodesByCall.get(routerId, routerCall);
    if (link === undefined) return;
    this.#fifoNodesByCall.delete(routerId, routerCall);
    this.#list.remove(link);
  }

  /** Returns a point-in-time copy of the calls, oldest first. */
  frozenCopy(): Iterable<readonly [name: string, call: RememberedCall]> {
    const calls = this.#list.values();
    return { [Symbol.iterator]: () => calls.values().map((call) => [formatCallId(call), call] as const) };
  }
}

function formatCallId({ routerId, routerCall }: RememberedCall): string {
  return `${routerId}/${routerCall}`;
}
