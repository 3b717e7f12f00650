import type { InteractiveCluster } from "./live-cluster.ts";
import type { Recording } from "./recording.ts";

/** The longest real time that animating a single step may take. Longer steps are sped up. */
const MAX_STEP_ANIMATION_SECONDS = 3;

/** Plays, pauses and seeks in a recording. With a live cluster, playing past the end runs the cluster to extend the recording. */
export class Player {
  readonly recording: Recording;
  readonly #interactiveCluster: InteractiveCluster | null;
  #playheadMs = 0;
  /**
   * The playback in progress, or null while paused. It stops at the recording time `until`. `pace` is its speed, in
   * virtual milliseconds per real second.
   */
  #activePlayback: { readonly until: number; readonly pace: number } | null = null;
  speedMultiplier = 1;

  constructor(recording: Recording, live: InteractiveCluster | null = null) {
    this.recording = recording;
    this.#interactiveCluster = live;
  }

  get playheadMs(): number {
    return this.#playheadMs;
  }

  get isPlayingContinuously(): boolean {
    return this.#activePlayback?.until === Infinity;
  }

  /** Whether playback is running or a single step is being animated. */
  get isAnimating(): boolean {
    return this.#activePlayback !== null;
  }

  get hasEnded(): boolean {
    return this.#interactiveCluster === null && this.#playheadMs === this.recording.end;
  }

  play(): void {
    if (this.hasEnded) this.#playheadMs = this.recording.start;
    this.#activePlayback = { until: Infinity, pace: this.recording.pace };
  }

  /** Moves the playhead to the time `at`, and pauses. */
  seek(at: number): void {
    this.#playheadMs = Math.max(this.recording.start, Math.min(at, this.recording.end));
    this.#activePlayback = null;
  }

  /** Jumps to the end of the recording, without pausing playback. */
  jumpToEnd(): void {
    this.skipToEndOfStepAnimation();
    this.#playheadMs = this.recording.end;
  }

  /** Plays until the next recorded event or message arrival, and pauses there. */
  stepToNextEvent(): void {
    this.skipToEndOfStepAnimation();
    const { recording } = this;
    if ((recording.stops.at(-1) ?? 0) <= this.#playheadMs) this.#interactiveCluster?.runToNextPausePoint();
    const until = recording.stops.find((at) => at > this.#playheadMs) ?? recording.end;
    this.#activePlayback = {
      until,
      pace: Math.max(recording.pace, (until - this.#playheadMs) / MAX_STEP_ANIMATION_SECONDS),
    };
  }

  skipToEndOfStepAnimation(): void {
    if (this.#activePlayback !== null && !this.isPlayingContinuously) this.seek(this.#activePlayback.until);
  }

  stepBack(): void {
    this.seek(this.recording.stops.findLast((at) => at < this.#playheadMs) ?? 0);
  }

  /** Advances playback by `seconds` of real time. */
  advanceByRealSeconds(seconds: number): void {
    if (this.#activePlayback === null) return;
    const { until, pace } = this.#activePlayback;
    const at = Math.min(until, this.#playheadMs + seconds * pace * this.speedMultiplier);
    this.#interactiveCluster?.runUntil(at);
    this.#playheadMs = Math.min(at, this.recording.end);
    if (at === until || this.hasEnded) this.#activePlayback = null;
  }
}
