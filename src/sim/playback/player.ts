import type { LiveCluster } from "./live-cluster.ts";
import type { Recording } from "./recording.ts";

/** The longest real time that animating a single step may take. Longer steps are sped up. */
const MAX_STEP_SECONDS = 3;

/** Plays, pauses and seeks in a recording. With a live cluster, playing past the end runs the cluster to extend the recording. */
export class Player {
  readonly recording: Recording;
  readonly #live: LiveCluster | null;
  #playheadMs = 0;
  /** The recording time at which playback stops, and its speed in virtual milliseconds per second; null while paused. */
  #motion: { readonly until: number; readonly pace: number } | null = null;
  speed = 1;

  constructor(recording: Recording, live: LiveCluster | null = null) {
    this.recording = recording;
    this.#live = live;
  }

  get at(): number {
    return this.#playheadMs;
  }

  get isPlaying(): boolean {
    return this.#motion?.until === Infinity;
  }

  /** Whether playback is running or a single step is being animated. */
  get isMoving(): boolean {
    return this.#motion !== null;
  }

  get hasEnded(): boolean {
    return this.#live === null && this.#playheadMs === this.recording.end;
  }

  play(): void {
    if (this.hasEnded) this.#playheadMs = this.recording.start;
    this.#motion = { until: Infinity, pace: this.recording.pace };
  }

  /** Pauses at this time. */
  seek(at: number): void {
    this.#playheadMs = Math.max(this.recording.start, Math.min(at, this.recording.end));
    this.#motion = null;
  }

  /** Jumps to the end of the recording, without pausing playback. */
  jumpToEnd(): void {
    this.finishStep();
    this.#playheadMs = this.recording.end;
  }

  /** Plays until the next recorded event or message arrival, and pauses there. */
  step(): void {
    this.finishStep();
    const { recording } = this;
    if ((recording.stops.at(-1) ?? 0) <= this.#playheadMs) this.#live?.runStep();
    const until = recording.stops.find((at) => at > this.#playheadMs) ?? recording.end;
    this.#motion = { until, pace: Math.max(recording.pace, (until - this.#playheadMs) / MAX_STEP_SECONDS) };
  }

  finishStep(): void {
    if (this.#motion !== null && !this.isPlaying) this.seek(this.#motion.until);
  }

  stepBack(): void {
    this.seek(this.recording.stops.findLast((at) => at < this.#playheadMs) ?? 0);
  }

  /** Advances playback by `seconds` of real time. */
  advance(seconds: number): void {
    if (this.#motion === null) return;
    const { until, pace } = this.#motion;
    const at = Math.min(until, this.#playheadMs + seconds * pace * this.speed);
    this.#live?.runUntil(at);
    this.#playheadMs = Math.min(at, this.recording.end);
    if (at === until || this.hasEnded) this.#motion = null;
  }
}
