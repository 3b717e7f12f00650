/**
 * Makes a client keep its further calls while earlier ones wait for memory. Flow control cannot do that, because it does
 * not cover headers. So a crowded server lowers SETTINGS_MAX_CONCURRENT_STREAMS, and clients queue what exceeds it.
 *
 * Only waiting calls count against the connection's allowance, so any number of watches can be open. Example: the
 * allowance is 10. A client opens 10 watches, and the limit rises to 20. Then 10 puts wait for memory, and it stays there.
 *
 * The limit is not enforced, because calls may have been on their way when it was lowered.
 */
import type { MemoryAccount } from "./memory-budget.ts";
import type { Outbox } from "./outbox.ts";
import { SETTING_ID } from "./settings.ts";
import type { StreamTable } from "./stream-table.ts";
import type { Http2ConnectionOptions } from "./connection-options.ts";

export class StreamLimit {
  /** The limit that the peer was last told. */
  announced: number;
  readonly #outbox: Outbox;
  readonly #streams: StreamTable;
  readonly #memory: MemoryAccount;
  readonly #maxStreams: number;

  constructor(
    outbox: Outbox,
    streams: StreamTable,
    memory: MemoryAccount,
    { maxStreams }: Http2ConnectionOptions,
  ) {
    this.#outbox = outbox;
    this.#streams = streams;
    this.#memory = memory;
    this.#maxStreams = maxStreams;
    this.announced = Math.min(maxStreams, memory.maxWaitingCalls);
  }

  /** Announces a new limit if the old one holds the client back without need, or is far too high. */
  update(): void {
    const { maxWaitingCalls } = this.#memory;
    if (maxWaitingCalls === Infinity && this.announced === this.#maxStreams) return;
    const open = this.#streams.countTowardStreamLimit;
    const spare = maxWaitingCalls - this.#memory.waitingCallCount;
    const wanted = Math.min(this.#maxStreams, Math.max(1, open + spare));
    const isTooLow = wanted > this.announced && 2 * spare >= maxWaitingCalls && open >= this.announced;
    if (!isTooLow && 2 * wanted > this.announced) return;
    this.announced = wanted;
    this.#outbox.frames.appendSettings([[SETTING_ID.maxConcurrentStreams, wanted]]);
    this.#outbox.flushSoon();
  }
}
