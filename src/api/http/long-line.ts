/**
 * The memory for a long line of a stream over HTTP/1.1. Each line must be one HTTP chunk, because clients such as etcd3gw
 * parse each chunk alone. A chunk begins with its length. So the gateway holds the whole response as protobuf, and converts
 * it twice: first to count the bytes, and then to send them.
 */
import type { Clock, Timer } from "../../base/clock.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";
import { ProcessLocal } from "../../base/process/process-local.ts";
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import {
  ClientMemoryQuota,
  MemorySemaphore,
  type MemoryReservation,
} from "../../net/grpc/http2/memory-semaphore.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";

/** While other lines wait for memory, a client that reads nothing for this long loses its connection. */
export const STALLED_READER_TIMEOUT_MS = 10_000;

/** The parts of the memory for traffic that one line may take, and that all lines may hold before the next one waits. */
const MAX_SHARE_OF_ONE_LINE = 1 / 2;
const SHARE_OF_ALL_LINES = 1 / 8;

const semaphore = new ProcessLocal(() => {
  const totalBytes = memoryShares.get().trafficBytes * SHARE_OF_ALL_LINES;
  return new MemorySemaphore({ totalBytes, perClientBytes: totalBytes });
});

/** Holds memory for one line of a request at a time. */
export class LongLineMemory {
  readonly #request: HttpRequest;
  readonly #clock: Clock;
  #reservation: MemoryReservation | null = null;
  #endWait: () => void = () => {};
  #stallTimer: Timer | null = null;

  constructor(request: HttpRequest, clock: Clock) {
    this.#request = request;
    this.#clock = clock;
    request.responseEvents.once("close", () => this.release());
  }

  /** Resolves when a response of this size may be held, or when the request has ended. Rejects with GrpcError if it never fits. */
  async reserve(bytes: number): Promise<void> {
    const maxBytes = Math.floor(memoryShares.get().trafficBytes * MAX_SHARE_OF_ONE_LINE);
    if (bytes > maxBytes) {
      throw new GrpcError(
        STATUS.resourceExhausted,
        `a response of ${bytes} bytes is too large for one line of JSON, for which this server can hold ${maxBytes}: ` +
          'watch with "fragment": true, use HTTP/2 or gRPC, or give the server more memory',
      );
    }
    if (this.#request.responseEvents.destroyed)
      throw new GrpcError(STATUS.cancelled, "the client has given up");
    const granted = Promise.withResolvers<void>();
    this.#reservation = new ClientMemoryQuota(semaphore.get()).reserve(bytes, granted.resolve);
    this.#endWait = granted.resolve;
    if (!this.#reservation.isGranted) await granted.promise;
  }

  /** Restarts the timeout of the client. Call it whenever a part of the line is sent. */
  awaitReader(): void {
    this.#stallTimer?.cancel();
    if (this.#reservation === null) return;
    this.#stallTimer = this.#clock.setTimer(STALLED_READER_TIMEOUT_MS, () => {
      if (semaphore.get().waitingReservationCount === 0) this.awaitReader();
      else this.#request.connection.destroy();
    });
  }

  release(): void {
    this.#stallTimer?.cancel();
    this.#reservation?.release();
    this.#reservation = null;
    this.#endWait();
  }
}
