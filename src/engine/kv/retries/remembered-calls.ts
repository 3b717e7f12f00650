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
  /** The revision of a response that was dropped to save memory. Snapshots do not keep it. */
  readonly revisionOfDroppedResponse?: Revision | undefined;
}

/**
 * The applied calls, in log order. Lookups use the two numeric ids of a call, to avoid building a string key for every write.
 *
 * Beyond `maxResponseBytes`, the oldest calls lose their responses, but stay remembered. That is no rule of the log: a
 * response decides only what a retry is told, never whether it takes effect.
 */
export class RememberedCalls {
  readonly #fifoNodesByCall = new CallMap<FifoNode<RememberedCall>>();
  readonly #list = new FifoList<RememberedCall>();
  readonly #maxResponseBytes: number;
  #responseBytes = 0;
  /** No older call has a response with bytes. Null if no call has one. */
  #nextToLoseResponse: FifoNode<RememberedCall> | null = null;

  constructor(maxResponseBytes: number) {
    this.#maxResponseBytes = maxResponseBytes;
  }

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
    const link = this.#list.add(call);
    this.#fifoNodesByCall.set(call.routerId, call.routerCall, link);
    const bytes = responseBytesOf(call);
    if (bytes === 0) return;
    this.#responseBytes += bytes;
    this.#nextToLoseResponse ??= link;
    this.#dropOldestResponses();
  }

  #dropOldestResponses(): void {
    while (this.#responseBytes > this.#maxResponseBytes && this.#nextToLoseResponse !== null) {
      const link: FifoNode<RememberedCall> = this.#nextToLoseResponse;
      const bytes = responseBytesOf(link.value);
      // A new object, because a frozen copy may share the old one.
      if (bytes > 0) link.value = withoutResponse(link.value);
      this.#responseBytes -= bytes;
      this.#nextToLoseResponse = link.newer;
    }
  }

  delete(routerId: number, routerCall: number): void {
    const link = this.#fifoNodesByCall.get(routerId, routerCall);
    if (link === undefined) return;
    this.#fifoNodesByCall.delete(routerId, routerCall);
    this.#responseBytes -= responseBytesOf(link.value);
    if (link === this.#nextToLoseResponse) this.#nextToLoseResponse = link.newer;
    this.#list.remove(link);
  }

  /** Returns a point-in-time copy of the calls, oldest first. */
  frozenCopy(): Iterable<readonly [name: string, call: RememberedCall]> {
    const calls = this.#list.values();
    return { [Symbol.iterator]: () => calls.values().map((call) => [formatCallId(call), call] as const) };
  }
}

/** Returns the store's revision after the call, if it is known. */
export function revisionAfter({ answer, revisionOfDroppedResponse }: RememberedCall): Revision | undefined {
  return typeof answer === "object" && answer !== null ? answer.revision : revisionOfDroppedResponse;
}

function withoutResponse(call: RememberedCall): RememberedCall {
  const { routerId, routerCall, logIndex } = call;
  return { routerId, routerCall, logIndex, answer: null, revisionOfDroppedResponse: revisionAfter(call) };
}

function responseBytesOf({ answer }: RememberedCall): number {
  return typeof answer === "object" && answer !== null ? answer.response.length : 0;
}

function formatCallId({ routerId, routerCall }: RememberedCall): string {
  return `${routerId}/${routerCall}`;
}
