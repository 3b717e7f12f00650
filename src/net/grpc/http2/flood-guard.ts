import { ConnectionError, ERROR_CODE } from "./frame.ts";

/**
 * The rate limit, per connection, on frames that carry no useful data, such as PING and RST_STREAM. A frame takes a few
 * microseconds to handle, so a flood within the limit costs a few percent of a core. The burst size lets a client
 * cancel thousands of timed-out calls at once.
 */
const MAX_USELESS_FRAME_BURST = 10_000;
const MAX_USELESS_FRAMES_PER_SECOND = 10_000;

/**
 * Each time data is sent, the peer may send this many more control frames without counting as a flood. grpc-go answers
 * most data with a PING and a WINDOW_UPDATE.
 */
const PEER_FRAMES_ALLOWED_PER_OWN_SEND = 4;

/**
 * A SETTINGS frame that changes the initial window size updates the window of every stream. Updating this many streams
 * takes about as long as handling one frame, so it counts as one frame towards the flood limit.
 */
const WINDOW_RESIZES_COUNTED_AS_ONE_FRAME = 16;

/**
 * For flood detection, two kinds of frames do not count as useful:
 * - A received WINDOW_UPDATE that grants fewer bytes than this.
 * - A sent DATA frame that carries fewer bytes than this, and is not the last frame of its message.
 */
export const MIN_USEFUL_FRAME_BYTES = 1024;

/**
 * Rate-limits the frames that cost CPU time but carry no useful data: PING, SETTINGS, PRIORITY, resets, empty DATA
 * and CONTINUATION, tiny window updates, frames for closed streams. Every client sends some; a flood of them is an
 * attack (CVE-2019-9512, 9515, 9517 and 9518, CVE-2023-44487, CVE-2024-27316, CVE-2025-8671).
 */
export class FloodGuard {
  readonly #nowMs: () => number;
  #uselessFrameCount = 0;
  #frameCountLastDecayedAtMs: number;

  constructor(nowMs: () => number = () => performance.now()) {
    this.#nowMs = nowMs;
    this.#frameCountLastDecayedAtMs = nowMs();
  }

  /**
   * Counts frames that carry no useful data, such as PING and RST_STREAM. Throws ConnectionError if they exceed the
   * rate limit.
   */
  chargeUselessFrames(frames = 1): void {
    this.#uselessFrameCount += frames;
    if (this.#uselessFrameCount <= MAX_USELESS_FRAME_BURST) return;
    const nowMs = this.#nowMs();
    this.#uselessFrameCount = Math.max(
      0,
      this.#uselessFrameCount -
        ((nowMs - this.#frameCountLastDecayedAtMs) / 1000) * MAX_USELESS_FRAMES_PER_SECOND,
    );
    this.#frameCountLastDecayedAtMs = nowMs;
    if (this.#uselessFrameCount > MAX_USELESS_FRAME_BURST)
      throw new ConnectionError(ERROR_CODE.enhanceYourCalm, "too many useless frames");
  }

  /**
   * Counts the work of updating `streams` streams towards the flood limit. One SETTINGS frame can update every open
   * stream. Throws ConnectionError if the limit is exceeded.
   */
  chargeForResizingStreamWindows(streams: number): void {
    this.chargeUselessFrames(streams / WINDOW_RESIZES_COUNTED_AS_ONE_FRAME);
  }

  /** Allows the peer more useless frames. Call it when the connection has sent useful data or finished sending on a stream. */
  allowMoreFramesAfterSend(): void {
    this.#uselessFrameCount = Math.max(0, this.#uselessFrameCount - PEER_FRAMES_ALLOWED_PER_OWN_SEND);
  }
}
