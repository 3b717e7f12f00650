/**
 * Breaks flow-control deadlocks between the uploads of one connection. A large request gets its window only after it
 * has reserved memory. HAProxy forwards all streams of a client from one buffer, so a request that has memory can be
 * stuck behind a request that is waiting for memory.
 *
 * A connection is stalled when all of these hold:
 * - Some requests are waiting for memory.
 * - No data arrives for the requests that have memory.
 * - The peer has acknowledged a PING, so it has seen all window updates, or the PING has timed out.
 *
 * Each stall doubles the connection's memory limit, until the connection is idle again. If the server cannot spare that
 * much memory, the waiting requests are refused so that the remaining requests can finish.
 *
 * Example: the connection's limit is 1 MiB, and request A holds all of it, but the proxy must send B first. The stall
 * raises the limit to 2 MiB, B gets its window, and both complete.
 */
import type { MemoryAccount } from "./memory-budget.ts";
import type { Outbox } from "./outbox.ts";
import type { ClientMemoryQuota } from "./memory-semaphore.ts";
import type { Stream } from "./stream.ts";

const CHECK_INTERVAL_MS = 10;

/** A peer that does not answer the PING counts as stalled after this many checks. */
const MAX_CHECKS_WITHOUT_PING_ACK = 100;

/**
 * The memory limit of a stalled connection can grow to this fraction of the server's budget. That is enough for HAProxy
 * to send 100 requests of 1.5 MiB on one connection.
 */
const MAX_BUDGET_SHARE_PER_CONNECTION = 3 / 8;

/**
 * A stalled connection is denied extra memory if the other connections already hold this fraction of the server's
 * budget as extra memory. Without this rule, the budget could be spread over so many connections that none had enough
 * to finish its uploads.
 */
const MAX_EXTRA_SHARE_OF_OTHER_CONNECTIONS = 1 / 4;

const TOO_MANY_REQUESTS_MESSAGE =
  "too many large requests arrive at once on this connection: send fewer at a time";

/** A period in which no data has arrived for the requests that have reserved memory. */
interface SuspectedUploadStall {
  checksSoFar: number;
  isPingAnswered: boolean;
  isStallConfirmed: boolean;
  /** The value of `MemorySemaphore.bytesExemptFromTotalLimit` at the last check. `exemptBytesUnchangedSinceMs` is when that value last changed. */
  bytesExemptFromLimitAtLastCheck: number;
  exemptBytesUnchangedSinceMs: number;
}

export class UploadDeadlockBreaker {
  readonly #memory: MemoryAccount;
  readonly #clientQuota: ClientMemoryQuota;
  readonly #streams: Iterable<Stream>;
  readonly #outbox: Pick<Outbox, "ping">;
  /**
   * The memory that this connection may reserve without queueing. It is doubled whenever the connection's uploads
   * deadlock while waiting for memory.
   */
  #bytesReservableWithoutWaiting = 0;
  #isCheckScheduled = false;
  #hasProgressSinceCheck = false;
  #suspectedStall: SuspectedUploadStall | null = null;

  constructor(memory: MemoryAccount, streams: Iterable<Stream>, outbox: Pick<Outbox, "ping">) {
    this.#memory = memory;
    this.#clientQuota = memory.requestMemory;
    this.#streams = streams;
    this.#outbox = outbox;
  }

  /**
   * A stall raises the connection's memory limit. This method restores the normal limit if the connection has no
   * reservations left. Called before a request reserves memory.
   */
  resetRaisedMemoryLimitIfIdle(): void {
    if (this.#clientQuota.reservedBytes === 0) this.#bytesReservableWithoutWaiting = 0;
  }

  /** Called when a request has to wait for memory. */
  onRequestWaitingForMemory(): void {
    this.#grantMemoryBeyondQuota(false);
    this.#scheduleCheck();
  }

  /** Called when a request is granted memory, and when data arrives for such a request. */
  recordProgress(): void {
    this.#hasProgressSinceCheck = true;
    this.#scheduleCheck();
  }

  #grantMemoryBeyondQuota(isStalled: boolean): void {
    const share = this.#clientQuota;
    const maxOthersBytes = MAX_EXTRA_SHARE_OF_OTHER_CONNECTIONS * this.#memory.budget.maxBytes;
    share.grantMemoryBeyondQuota(
      () =>
        share.reservedBytes < this.#bytesReservableWithoutWaiting &&
        share.semaphore.bytesExemptFromTotalLimit - (isStalled ? share.reservedBytes : 0) < maxOthersBytes,
    );
  }

  #scheduleCheck(): void {
    if (this.#isCheckScheduled || !this.#clientQuota.hasWaitingReservations) return;
    this.#isCheckScheduled = true;
    setTimeout(() => {
      this.#isCheckScheduled = false;
      this.#grantMemoryBeyondQuota(false);
      if (this.#pollAndReturnWhetherToContinue()) this.#scheduleCheck();
      else this.#suspectedStall = null;
    }, CHECK_INTERVAL_MS).unref();
  }

  /**
   * Runs one round of stall detection. Returns false if polling can stop, because no request waits for memory or no
   * data is expected from the peer.
   */
  #pollAndReturnWhetherToContinue(): boolean {
    const silence = this.#suspectedStall;
    if (!this.#clientQuota.hasWaitingReservations) return false;
    if (this.#hasProgressSinceCheck) {
      this.#hasProgressSinceCheck = false;
      this.#suspectedStall = null;
    } else if (silence === null) {
      if (![...this.#streams].some(isReceivingMessage)) return false;
      const begun = {
        checksSoFar: 0,
        isPingAnswered: false,
        isStallConfirmed: false,
        bytesExemptFromLimitAtLastCheck: 0,
        exemptBytesUnchangedSinceMs: performance.now(),
      };
      this.#suspectedStall = begun;
      this.#outbox.ping(() => (begun.isPingAnswered = true));
    } else if (silence.isStallConfirmed) {
      this.#handleStall(silence);
    } else {
      // Act on a stall only at the next check, because data may arrive right after the PING ack.
      silence.checksSoFar += 1;
      silence.isStallConfirmed = silence.isPingAnswered || silence.checksSoFar >= MAX_CHECKS_WITHOUT_PING_ACK;
    }
    return true;
  }

  #handleStall(silence: SuspectedUploadStall): void {
    const { reservedBytes, semaphore } = this.#clientQuota;
    const { maxBytes, blockedUploadTimeoutMs } = this.#memory.budget;
    this.#bytesReservableWithoutWaiting = Math.min(
      2 * reservedBytes,
      MAX_BUDGET_SHARE_PER_CONNECTION * maxBytes,
    );
    this.#grantMemoryBeyondQuota(true);
    if (this.#hasProgressSinceCheck) return;
    // The waiting requests are refused after a timeout. Restart that timeout whenever other connections take or release
    // extra memory: they are making progress, so they may soon free memory for this connection.
    if (
      reservedBytes < this.#bytesReservableWithoutWaiting &&
      semaphore.bytesExemptFromTotalLimit !== silence.bytesExemptFromLimitAtLastCheck
    ) {
      silence.bytesExemptFromLimitAtLastCheck = semaphore.bytesExemptFromTotalLimit;
      silence.exemptBytesUnchangedSinceMs = performance.now();
    }
    if (performance.now() - silence.exemptBytesUnchangedSinceMs < blockedUploadTimeoutMs) return;
    this.#suspectedStall = null;
    // Refuse the requests that wait for memory, so that the peer can send the requests queued behind them. That is
    // unnecessary if no request is partly received any more, because the client has cancelled the stuck ones.
    if (![...this.#streams].some(isReceivingMessage)) return;
    this.#memory.reportRefusal(TOO_MANY_REQUESTS_MESSAGE);
    for (const stream of this.#streams)
      if (stream.inboundMemoryReservation?.isGranted === false)
        stream.listener?.refuseForLackOfMemory?.(TOO_MANY_REQUESTS_MESSAGE);
  }
}

function isReceivingMessage({ inboundMemoryReservation, messageBytesYetToArrive }: Stream): boolean {
  return inboundMemoryReservation?.isGranted === true && messageBytesYetToArrive > 0;
}
