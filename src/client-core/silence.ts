/**
 * Tells a dead connection from a narrow one. On a narrow link, the answer to a probe waits behind large messages, so the bytes that arrive
 * decide. Bytes that leave prove nothing: kernels and proxies accept megabytes for a dead peer.
 */
export const CHECK_MS = 500;

/** A request up to this size is one frame. Many of them are answered one after the other, however narrow the link is. */
const SMALL_BYTES = 16 * 1024;
/** A proxy sends pings, and window updates for each call, also while the member behind it is paused. */
const CONTROL_BYTES = 256;
const CONTROL_BYTES_PER_CALL = 32;
/** A server may take much of an upload without a word, and a lost packet holds up a download. So many bytes in transit excuse one more timeout. */
const BYTES_PER_TIMEOUT = 32 * 1024;
const MAX_TIMEOUTS = 5;

export class Silence {
  readonly #timeoutMs: number;
  /** Counted in checks, so that a pause of this process is not blamed on the peer. */
  #silentMs = 0;
  /** Of the large requests whose calls are open. */
  #uploadBytes = 0;
  /** Of the large requests whose calls have ended since the last answer. A cancelled request still occupies the link. */
  #endedBytes = 0;
  /** What has arrived of messages that are not complete. */
  #downloadBytes = 0;
  #receivedBytes = 0;
  #callsSinceCheck = 0;
  #hasAnswerSinceCheck = false;

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
  }

  /** Whether an open probe has had its time. */
  get isTooLong(): boolean {
    const transitBytes = this.#uploadBytes + this.#endedBytes + this.#downloadBytes;
    const timeouts = Math.min(MAX_TIMEOUTS, 1 + Math.floor(transitBytes / BYTES_PER_TIMEOUT));
    return this.#silentMs >= timeouts * this.#timeoutMs;
  }

  callStarted(requestBytes: number): void {
    this.#callsSinceCheck += 1;
    if (requestBytes > SMALL_BYTES) this.#uploadBytes += requestBytes;
  }

  callEnded(requestBytes: number): void {
    const largeBytes = requestBytes > SMALL_BYTES ? requestBytes : 0;
    this.#uploadBytes -= largeBytes;
    this.#endedBytes += largeBytes;
  }

  answered(): void {
    this.#hasAnswerSinceCheck = true;
    this.#endedBytes = 0;
    this.#downloadBytes = 0;
  }

  probeStarted(): void {
    this.#silentMs = 0;
  }

  /** Call this every CHECK_MS, with all that the socket has received. */
  check(receivedBytes: number): void {
    const newBytes = receivedBytes - this.#receivedBytes;
    const isUploading = newBytes > 0 && this.#uploadBytes + this.#endedBytes > 0;
    const isDownloading = newBytes > CONTROL_BYTES + CONTROL_BYTES_PER_CALL * this.#callsSinceCheck;
    if (isDownloading && !this.#hasAnswerSinceCheck) this.#downloadBytes += newBytes;
    const isMoving = this.#hasAnswerSinceCheck || isUploading || isDownloading;
    this.#silentMs = isMoving ? 0 : this.#silentMs + CHECK_MS;
    this.#receivedBytes = receivedBytes;
    this.#callsSinceCheck = 0;
    this.#hasAnswerSinceCheck = false;
  }
}
