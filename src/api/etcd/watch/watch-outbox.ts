import type { ClientPin } from "../../../engine/watch/client-pin.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import type { Task, TurnQueue } from "../../../net/grpc/server/turn-queue.ts";

/** Returns false if it must be called again before anything else is sent. */
type Job = () => boolean | void;

/** What a stream of watches does next, in order, each when the client has room. So no notice passes the events that it covers. */
export class WatchOutbox implements Task {
  readonly #stream: ServerStream;
  readonly #queue: TurnQueue;
  #jobs: { readonly job: Job; readonly pin: ClientPin | null }[] = [];
  #isClosed = false;

  constructor(stream: ServerStream, queue: TurnQueue) {
    this.#stream = stream;
    this.#queue = queue;
  }

  get isEmpty(): boolean {
    return this.#jobs.length === 0;
  }

  /** `pin` is released if the stream ends before the job is done. */
  add(job: Job, pin: ClientPin | null = null): void {
    if (this.#isClosed) pin?.release();
    else if (this.#jobs.push({ job, pin }) === 1) this.#waitForRoom();
  }

  /** Resolves when the jobs so far are done and the client has room. Rejects when the call has failed. */
  async room(): Promise<void> {
    const { signal } = this.#stream;
    if (!this.isEmpty && !signal.aborted) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const wake = (): void => resolve();
      signal.addEventListener("abort", wake);
      this.add(wake);
      await promise;
      signal.removeEventListener("abort", wake);
    }
    await this.#stream.room();
  }

  close(): void {
    this.#isClosed = true;
    for (const { pin } of this.#jobs) pin?.release();
    this.#jobs = [];
  }

  /** Runs jobs for about a millisecond. */
  run(): void {
    const { clock } = this.#queue;
    const endMs = clock.nowMs() + 1;
    while (this.#jobs[0]?.job() !== false) {
      this.#jobs.shift();
      if (this.isEmpty || !this.#stream.call.isDrained || clock.nowMs() >= endMs) break;
    }
    if (!this.isEmpty) this.#waitForRoom();
  }

  #waitForRoom(): void {
    // When the client is gone, the outbox is closed.
    this.#stream.room().then(
      () => this.#queue.add(this, this.#stream.call.connection),
      () => {},
    );
  }
}
