import type { Stream } from "./stream.ts";

/** The size of the large messages that may arrive together on one connection. One alone may be larger. */
const MAX_ARRIVING_BYTES = 1024 * 1024;

/**
 * Lets the large messages of a connection arrive one after the other: those that do not fit into the window of a new
 * stream. Clients send all their messages at the same time, a part of each in turn. So 60 writes of 1 MiB would all be
 * complete at about the same moment, and keep a leader so busy that it is deposed before it has replicated any of them.
 * Hundreds would take more memory than a server may hold.
 */
export class LargeMessages {
  /** The streams whose message may arrive, with its size. */
  readonly #arriving = new Map<Stream, number>();
  #arrivingBytes = 0;
  /** The streams whose message has to wait, with the number of bytes that are missing. The first is next. */
  readonly #waiting = new Map<Stream, number>();

  /** A stream lacks `missingBytes` of a message that has begun; 0: the message is complete. */
  update(stream: Stream, missingBytes: number): void {
    const isAllowed = missingBytes <= stream.receiveWindowBytes;
    if (missingBytes > 0 && isAllowed) return;
    if (isAllowed || !this.#waiting.has(stream)) this.#forget(stream);
    if (missingBytes > 0) this.#waiting.set(stream, missingBytes);
    this.#allowNext();
  }

  /** The stream is closed. */
  closed(stream: Stream): void {
    this.#forget(stream);
    this.#allowNext();
  }

  #forget(stream: Stream): void {
    this.#waiting.delete(stream);
    this.#arrivingBytes -= this.#arriving.get(stream) ?? 0;
    this.#arriving.delete(stream);
  }

  #allowNext(): void {
    for (const [stream, missingBytes] of this.#waiting) {
      if (this.#arriving.size > 0 && this.#arrivingBytes + missingBytes > MAX_ARRIVING_BYTES) return;
      this.#waiting.delete(stream);
      this.#arriving.set(stream, missingBytes);
      this.#arrivingBytes += missingBytes;
      stream.openWindow(missingBytes);
    }
  }
}
