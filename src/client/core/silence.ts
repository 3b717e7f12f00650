/**
 * Distinguishes a dead connection from a slow one. On a slow link, the answer to a probe queues behind large messages,
 * so received bytes count as a sign of life. Sent bytes do not: kernels and proxies accept megabytes for a dead peer.
 *
 * To leave time for an upload, a large request extends the probe's timeout by a bounded amount. For example, a timeout
 * of 1 s grows to 3 s while a put of 64 KiB is in flight.
 */
export const LIVENESS_CHECK_INTERVAL_MS = 500;

/** Requests up to this size (one HTTP/2 frame) upload quickly even on a slow link, so they do not extend the liveness timeout. */
const SLOW_UPLOAD_THRESHOLD_BYTES = 16 * 1024;
/**
 * In each liveness check, this many received bytes are assumed to be HTTP/2 control frames, and are not a sign of life.
 * A proxy sends pings and window updates even while the member behind it is paused.
 */
const HTTP2_OVERHEAD_BYTES_PER_LIVENESS_CHECK = 256;
const HTTP2_OVERHEAD_BYTES_PER_CALL = 32;
/**
 * A healthy connection can be silent during a large transfer: a server need not reply during an upload, and a lost
 * packet stalls a download. So the liveness timeout doubles with 32 KiB in transit, triples with 64 KiB, and so on,
 * up to MAX_TIMEOUT_MULTIPLIER.
 */
const BYTES_IN_TRANSIT_TO_DOUBLE_TIMEOUT = 32 * 1024;
const MAX_TIMEOUT_MULTIPLIER = 5;

export class SilenceDetector {
  timeoutMs: number;
  /**
   * How long the peer has been silent. Each liveness check adds a fixed interval instead of reading a clock, so that a
   * pause of this process does not count as silence.
   */
  #silentMs = 0;
  /** The total size of the large requests in flight. */
  #inFlightUploadBytes = 0;
  /**
   * The total size of the large requests whose calls have ended, for example by cancellation. Their bytes may still be
   * queued in the network, so they count as in transit until the server next answers.
   */
  #possiblyQueuedUploadBytes = 0;
  /** How many bytes have arrived for responses that are not yet complete. */
  #partialResponseBytes = 0;
  #receivedBytes = 0;
  #callsSinceLivenessCheck = 0;
  #hasAnswerSinceLivenessCheck = false;

  constructor(timeoutMs: number) {
    this.timeoutMs = timeoutMs;
  }

  /** Whether the server has been silent for so long that the pending liveness check has failed. */
  get hasTimedOut(): boolean {
    const transitBytes =
      this.#inFlightUploadBytes + this.#possiblyQueuedUploadBytes + this.#partialResponseBytes;
    const timeouts = Math.min(
      MAX_TIMEOUT_MULTIPLIER,
      1 + Math.floor(transitBytes / BYTES_IN_TRANSIT_TO_DOUBLE_TIMEOUT),
    );
    return this.#silentMs >= timeouts * this.timeoutMs;
  }

  recordCallStart(requestBytes: number): void {
    this.#callsSinceLivenessCheck += 1;
    if (requestBytes > SLOW_UPLOAD_THRESHOLD_BYTES) this.#inFlightUploadBytes += requestBytes;
  }

  recordCallEnd(requestBytes: number): void {
    const largeBytes = requestBytes > SLOW_UPLOAD_THRESHOLD_BYTES ? requestBytes : 0;
    this.#inFlightUploadBytes -= largeBytes;
    this.#possiblyQueuedUploadBytes += largeBytes;
  }

  recordAnswer(): void {
    this.#hasAnswerSinceLivenessCheck = true;
    this.#possiblyQueuedUploadBytes = 0;
    this.#partialResponseBytes = 0;
  }

  recordProbeStart(): void {
    this.#silentMs = 0;
  }

  /**
   * Updates how long the server has been silent. Call it every LIVENESS_CHECK_INTERVAL_MS, with the total bytes that
   * the socket has received.
   */
  updateSilentTime(receivedBytes: number): void {
    const newBytes = receivedBytes - this.#receivedBytes;
    const isUploading = newBytes > 0 && this.#inFlightUploadBytes + this.#possiblyQueuedUploadBytes > 0;
    const isDownloading =
      newBytes >
      HTTP2_OVERHEAD_BYTES_PER_LIVENESS_CHECK + HTTP2_OVERHEAD_BYTES_PER_CALL * this.#callsSinceLivenessCheck;
    if (isDownloading && !this.#hasAnswerSinceLivenessCheck) this.#partialResponseBytes += newBytes;
    const isMoving = this.#hasAnswerSinceLivenessCheck || isUploading || isDownloading;
    this.#silentMs = isMoving ? 0 : this.#silentMs + LIVENESS_CHECK_INTERVAL_MS;
    this.#receivedBytes = receivedBytes;
    this.#callsSinceLivenessCheck = 0;
    this.#hasAnswerSinceLivenessCheck = false;
  }
}
