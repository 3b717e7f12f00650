/** The share that one call has of its server's memory budget (../README.md). */
import type { Claim } from "../http2/memory-semaphore.ts";
import type { GzipRequests } from "./gzip-requests.ts";
import type { Stream } from "../http2/stream.ts";

/** The estimated memory overhead of a call being served. It limits such calls to 1,024 per connection and 3,072 in total. */
export const CALL_BYTES = 4096;

export class CallMemory {
  /** The call's decompressor, which holds a memory reservation of its own. Null without compression. */
  gzip: Pick<GzipRequests, "releaseRoom"> | null = null;
  readonly #stream: Stream;
  #claim: Claim | null = null;
  #onRoom: (() => void) | null = null;
  #isOver = false;

  constructor(stream: Stream) {
    this.#stream = stream;
  }

  /** Keeps the memory reserved for receiving the request until `claim` is granted. */
  keepArrival(): void {
    this.#stream.keepsArrival = true;
  }

  /**
   * Reserves memory for serving the call, until it has been answered. Returns true if granted at once. Otherwise
   * `granted` is called later, unless the call fails first.
   */
  claim(bytes: number, waiter: { granted(): void }): boolean {
    const stream = this.#stream;
    this.#claim = stream.memory.serving.claim(bytes, () => {
      stream.releaseArrival();
      waiter.granted();
    });
    if (this.#claim.isGranted) stream.releaseArrival();
    return this.#claim.isGranted;
  }

  /** Releases the memory for serving. Small calls do this before a long wait, so that thousands of them block no other call. */
  releaseClaim(): void {
    this.#claim?.release();
  }

  /** Releases the memory reserved for receiving the request, before a long wait for anything other than `claim`. */
  stepAside(): void {
    this.#stream.releaseArrival();
    this.gzip?.releaseRoom();
  }

  /**
   * Resolves when memory for building a large response is reserved, or the call is over. It is held until the response
   * is sent.
   */
  roomForAnswer(bytes: number): Promise<void> {
    return new Promise((resolve) => {
      this.#onRoom = resolve;
      if (this.#isOver || this.#stream.claimDeparture(bytes, resolve).isGranted) resolve();
      this.#stream.departure?.growTo(bytes);
    });
  }

  /**
   * Reserves memory for a proxied response until the call closes. Returns whether it is granted at once;
   * `roomForAnswer` waits for it. The client now controls how long the call lasts, so `keptBytes` count only against
   * that client's limit.
   */
  reserveAnswer(bytes: number, keptBytes: number): boolean {
    if (this.#isOver) return false;
    const stream = this.#stream;
    stream.keepsDeparture = true;
    const departure = (stream.departure ??= stream.memory.leaving.claim(bytes, () => this.#onRoom?.()));
    departure.resize(bytes);
    this.#claim?.makePrivate();
    this.#claim?.resize(CALL_BYTES + keptBytes);
    return departure.isGranted;
  }

  /** Reserves memory for one message of a proxied stream. The caller must release it. */
  claimMessage(bytes: number, onGranted: () => void): Claim {
    return this.#stream.claimLeaving(bytes, onGranted);
  }

  /** Ends the waits of a call that was answered or cancelled. */
  callEnded(): void {
    this.#isOver = true;
    this.#onRoom?.();
  }

  /** Releases a finished handler's memory, except for the bytes that the client has yet to read. */
  workEnded(hasLongMessage: boolean): void {
    const { unsentBytes, keepsDeparture } = this.#stream;
    if (unsentBytes === 0 || hasLongMessage || keepsDeparture) return this.releaseClaim();
    // Unread responses count against this client's limit, so it cannot request more without reading.
    this.#claim?.makePrivate();
    this.#claim?.resize(unsentBytes);
  }
}
