import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { binarySearchFirst } from "../../../base/bisect.ts";
import { ConnectionError, ERROR_CODE } from "./frame.ts";
import type { Stream } from "./stream.ts";

/** Ids have 31 bits. The client replaces a connection that has used them up, which takes a billion calls. */
export const MAX_STREAM_ID = 2 ** 31 - 1;

/** The streams of one connection. Only the client opens streams, with increasing odd ids (RFC 9113 §5.1.1). */
export class StreamTable {
  /** The open streams, sorted by id. */
  readonly #openStreams: Stream[] = [];
  readonly #isClient: boolean;
  #nextLocalStreamId = 1;
  /** The highest stream id that the peer has used. */
  #lastPeerStreamId = 0;
  /** The number of closed streams whose handlers are still running. They count against the stream limit. */
  #closedWithRunningHandlerCount = 0;

  constructor(isClient: boolean) {
    this.#isClient = isClient;
    declarePendingWork("handlers of closed streams", () => this.#closedWithRunningHandlerCount);
  }

  /** The number of streams that are open, or closed with a handler still running. */
  get countTowardStreamLimit(): number {
    return this.#openStreams.length + this.#closedWithRunningHandlerCount;
  }

  get isEmpty(): boolean {
    return this.#openStreams.length === 0;
  }

  get hasUnusedIds(): boolean {
    return this.#nextLocalStreamId <= MAX_STREAM_ID;
  }

  get(id: number): Stream | undefined {
    const open = this.#openStreams;
    // Most frames open a stream, or belong to the newest one.
    let stream = open.at(-1);
    if (stream !== undefined && stream.id > id) stream = open[this.#indexOf(id)];
    return stream?.id === id ? stream : undefined;
  }

  /** Iterates over a copy, so the caller may close streams while iterating. */
  [Symbol.iterator](): IterableIterator<Stream> {
    return this.#openStreams.slice().values();
  }

  /** Returns the id for a new stream that this side opens. Only clients open streams. */
  allocateLocalStreamId(): number {
    const id = this.#nextLocalStreamId;
    this.#nextLocalStreamId += 2;
    return id;
  }

  /** Records the id of a stream that the peer opens. Throws ConnectionError if the id is not allowed. */
  claimPeerStreamId(id: number): void {
    if (this.#isClient || id % 2 === 0)
      throw new ConnectionError(ERROR_CODE.protocol, `HEADERS for stream ${id}`);
    if (id === this.#lastPeerStreamId) {
      throw new ConnectionError(ERROR_CODE.streamClosed, `HEADERS for stream ${id}, which is closed`);
    }
    if (id < this.#lastPeerStreamId) {
      throw new ConnectionError(ERROR_CODE.protocol, `stream ${id} after ${this.#lastPeerStreamId}`);
    }
    this.#lastPeerStreamId = id;
  }

  add(stream: Stream): void {
    this.#openStreams.push(stream);
  }

  /**
   * Removes a closed stream. If its handler is still running, the stream counts against the maximum number of
   * concurrent streams until `onHandlerFinishedAfterClose` is called.
   */
  remove(stream: Stream): void {
    if (this.#openStreams[0] === stream) this.#openStreams.shift();
    else this.#openStreams.splice(this.#indexOf(stream.id), 1);
    if (stream.isHandlerRunning) this.#closedWithRunningHandlerCount += 1;
  }

  onHandlerFinishedAfterClose(): void {
    this.#closedWithRunningHandlerCount -= 1;
  }

  /** Throws ConnectionError if the stream was never opened (HTTP/2's "idle" state). */
  checkWasOpened(id: number): void {
    const isUsed =
      id % 2 === 1 && (this.#isClient ? id < this.#nextLocalStreamId : id <= this.#lastPeerStreamId);
    if (!isUsed)
      throw new ConnectionError(ERROR_CODE.protocol, `a frame for stream ${id}, which was never opened`);
  }

  #indexOf(id: number): number {
    const open = this.#openStreams;
    return binarySearchFirst(0, open.length, (at) => (open[at]?.id ?? 0) >= id);
  }
}
