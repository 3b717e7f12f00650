/** The share that one call has of its server's memory budget (../README.md). */
import type { Claim } from "../http2/memory-semaphore.ts";
import type { GzipRequests } from "./gzip-requests.ts";
import type { Stream } from "../http2/stream.ts";

/** What a call takes beside its messages while it is served. A connection can have 1,024 served at a time, and all together 3,072. */
export const CALL_BYTES = 4096;

export class CallMemory {
  /** Holds the room of compressed requests. */
  gzip: Pick<GzipRequests, "releaseRoom"> | null = null;
  readonly #stream: Stream;
  #claim: Claim | null = null;
  #onRoom: (() => void) | null = null;
  #isOver = false;

  constructor(stream: Stream) {
    this.#stream = stream;
  }

  /** The request keeps the room in which it has arrived until `claim` is granted. */
  keepArrival(): void {
    this.#stream.keepsArrival = true;
  }

  /**
   * Claims room for serving the call, until it has been answered. Returns true if there is some now; otherwise `granted` follows, unless
   * the call fails first.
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

  /** Gives back the room of `claim`. For a small call that waits long, so that thousands of them delay no other call. */
  releaseClaim(): void {
    this.#claim?.release();
  }

  /** Gives back the room in which a request has arrived, before it waits long for something else than `claim`. */
  stepAside(): void {
    this.#stream.releaseArrival();
    this.gzip?.releaseRoom();
  }

  /** Resolves when there is room to gather what a long answer needs, or the call is over. The room lasts until the answer has left. */
  roomForAnswer(bytes: number): Promise<void> {
    return new Promise((resolve) => {
      this.#onRoom = resolve;
      if (this.#isOver || this.#stream.claimDeparture(bytes, resolve).isGranted) resolve();
      this.#stream.departure?.growTo(bytes);
    });
  }

  /**
   * Claims room for an answer that comes from elsewhere, until the call is closed. Returns whether there is some now; `roomForAnswer`
   * waits for it. From now on the client decides how long the call lasts, so its `keptBytes` delay no other client.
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

  /** Claims room for one of many messages that come from elsewhere. The caller must release it. */
  claimMessage(bytes: number, onGranted: () => void): Claim {
    return this.#stream.claimLeaving(bytes, onGranted);
  }

  /** Ends the waits of a call that was answered or cancelled. */
  callEnded(): void {
    this.#isOver = true;
    this.#onRoom?.();
  }

  /** Gives back the room of a handler that has finished, except for the bytes that the client has yet to read. */
  workEnded(hasLongMessage: boolean): void {
    const { unsentBytes, keepsDeparture } = this.#stream;
    if (unsentBytes === 0 || hasLongMessage || keepsDeparture) return this.releaseClaim();
    // A client that does not read the answers that exist already cannot ask for more.
    this.#claim?.makePrivate();
    this.#claim?.resize(unsentBytes);
  }
}
