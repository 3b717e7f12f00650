/**
 * Ends deadlocks with senders that cannot finish one request while another one waits for its window. HAProxy reads all streams of a client
 * from one buffer, so the rest of a request that has room can lie behind a request that has none.
 *
 * A connection is stalled when requests wait for room, and nothing arrives of those that have it, although the peer has answered a PING
 * and so knows its windows. Each stall doubles what the connection may claim, until it is idle again. If memory does not allow that, the
 * waiting requests are refused, so that the others can finish.
 */
import type { MemoryAccount } from "./memory-budget.ts";
import type { Outbox } from "./outbox.ts";
import type { Share } from "./memory-semaphore.ts";
import type { Stream } from "./stream.ts";

const CHECK_MS = 10;

/** A peer that does not answer the PING counts as stalled after this many checks. */
const MAX_PING_CHECKS = 100;

/** The part of the memory budget that one connection may claim: enough for HAProxy's 100 streams with 1.5 MiB each. */
const OWN_PART = 3 / 8;

/**
 * A stalled connection gets more while the other connections have less than this part. So the one that has grown last can always go on,
 * and several do not each stop halfway.
 */
const OTHERS_PART = 1 / 4;

const TOO_MANY = "too many large requests arrive at once on this connection: send fewer at a time";

/** A time in which nothing has arrived of the requests that have room. */
interface Silence {
  checks: number;
  isPingAnswered: boolean;
  isStall: boolean;
  /** The private claims of all connections, and since when they have had this size. */
  privateBytes: number;
  sinceMs: number;
}

export class StallWatch {
  /** Called when requests are refused. */
  onRefused: ((reason: string) => void) | null = null;
  readonly #memory: MemoryAccount;
  readonly #share: Share;
  readonly #streams: Iterable<Stream>;
  readonly #outbox: Pick<Outbox, "ping">;
  /** What the connection may claim without waiting for its turn. */
  #allowedBytes = 0;
  #isWatching = false;
  #hasProgress = false;
  #silence: Silence | null = null;

  constructor(memory: MemoryAccount, streams: Iterable<Stream>, outbox: Pick<Outbox, "ping">) {
    this.#memory = memory;
    this.#share = memory.arriving;
    this.#streams = streams;
    this.#outbox = outbox;
  }

  /** Called before a request claims room. */
  beforeClaim(): void {
    if (this.#share.claimedBytes === 0) this.#allowedBytes = 0;
  }

  /** Called when a request has to wait for room. */
  waiting(): void {
    this.#overdraw(false);
    this.#watch();
  }

  /** Called when a request gets room, and when bytes of such a request arrive. */
  progressed(): void {
    this.#hasProgress = true;
    this.#watch();
  }

  #overdraw(isStalled: boolean): void {
    const share = this.#share;
    const maxOthersBytes = OTHERS_PART * this.#memory.budget.maxBytes;
    share.overdraw(
      () =>
        share.claimedBytes < this.#allowedBytes &&
        share.room.privateBytes - (isStalled ? share.claimedBytes : 0) < maxOthersBytes,
    );
  }

  #watch(): void {
    if (this.#isWatching || !this.#share.isWaiting) return;
    this.#isWatching = true;
    setTimeout(() => {
      this.#isWatching = false;
      this.#overdraw(false);
      if (this.#check()) this.#watch();
      else this.#silence = null;
    }, CHECK_MS).unref();
  }

  /** Returns false if the connection waits only for the server. */
  #check(): boolean {
    const silence = this.#silence;
    if (!this.#share.isWaiting) return false;
    if (this.#hasProgress) {
      this.#hasProgress = false;
      this.#silence = null;
    } else if (silence === null) {
      if (![...this.#streams].some(isArriving)) return false;
      const begun = {
        checks: 0,
        isPingAnswered: false,
        isStall: false,
        privateBytes: 0,
        sinceMs: performance.now(),
      };
      this.#silence = begun;
      this.#outbox.ping(() => (begun.isPingAnswered = true));
    } else if (silence.isStall) {
      this.#stalled(silence);
    } else {
      // It takes effect in the next check, because data may follow the answer.
      silence.checks += 1;
      silence.isStall = silence.isPingAnswered || silence.checks >= MAX_PING_CHECKS;
    }
    return true;
  }

  #stalled(silence: Silence): void {
    const { claimedBytes, room } = this.#share;
    const { maxBytes, stallMs } = this.#memory.budget;
    this.#allowedBytes = Math.min(2 * claimedBytes, OWN_PART * maxBytes);
    this.#overdraw(true);
    if (this.#hasProgress) return;
    // Waiting helps only while other connections give memory back.
    if (claimedBytes < this.#allowedBytes && room.privateBytes !== silence.privateBytes) {
      silence.privateBytes = room.privateBytes;
      silence.sinceMs = performance.now();
    }
    if (performance.now() - silence.sinceMs < stallMs / 5) return;
    this.#silence = null;
    // The client may have cancelled the requests that had room.
    if (![...this.#streams].some(isArriving)) return;
    this.onRefused?.(TOO_MANY);
    for (const stream of this.#streams)
      if (stream.arrival?.isGranted === false) stream.listener?.refuse?.(TOO_MANY);
  }
}

function isArriving({ arrival, missingBytes }: Stream): boolean {
  return arrival?.isGranted === true && missingBytes > 0;
}
