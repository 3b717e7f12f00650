import type { ExpiringRevisionPin } from "../../../engine/watch/client-pin.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import type { Task, FairScheduler } from "../../../net/grpc/server/turn-queue.ts";

/** A queued send. It returns false if it is unfinished, and must run again before later jobs. */
type ResumableSendJob = () => boolean | void;

/** A watch stream's send queue. Jobs run in order as flow control allows, so a notification never overtakes earlier events. */
export class WatchOutbox implements Task {
  readonly #stream: ServerStream;
  readonly #scheduler: FairScheduler;
  #jobs: { readonly job: ResumableSendJob; readonly pin: ExpiringRevisionPin | null }[] = [];
  #isClosed = false;

  constructor(stream: ServerStream, queue: FairScheduler) {
    this.#stream = stream;
    this.#scheduler = queue;
  }

  get isEmpty(): boolean {
    return this.#jobs.length === 0;
  }

  /** Queues a job. If the stream ends before the job is done, the outbox releases `pin`. */
  add(job: ResumableSendJob, pin: ExpiringRevisionPin | null = null): void {
    if (this.#isClosed) pin?.release();
    else if (this.#jobs.push({ job, pin }) === 1) this.#runWhenWritable();
  }

  /** Resolves when all jobs that are already queued have run, and the client can receive more. Rejects if the gRPC call fails. */
  async untilDrained(): Promise<void> {
    const { signal } = this.#stream;
    if (!this.isEmpty && !signal.aborted) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const wake = (): void => resolve();
      signal.addEventListener("abort", wake);
      this.add(wake);
      await promise;
      signal.removeEventListener("abort", wake);
    }
    await this.#stream.waitUntilDrained();
  }

  close(): void {
    this.#isClosed = true;
    for (const { pin } of this.#jobs) pin?.release();
    this.#jobs = [];
  }

  /** Runs jobs for about a millisecond. */
  run(): void {
    const { clock } = this.#scheduler;
    const endMs = clock.nowMs() + 1;
    while (this.#jobs[0]?.job() !== false) {
      this.#jobs.shift();
      if (this.isEmpty || !this.#stream.call.isDrained || clock.nowMs() >= endMs) break;
    }
    if (!this.isEmpty) this.#runWhenWritable();
  }

  #runWhenWritable(): void {
    // A rejection means that the client has disconnected. It can be ignored, because the outbox is then closed.
    this.#stream.waitUntilDrained().then(
      () => this.#scheduler.add(this, this.#stream.call.connection),
      () => {},
    );
  }
}
