/**
 * Measures how close the process is to its memory limit. The shares (memory-shares.ts) rest on estimates, and several of
 * them can be full at once. A server therefore admits less work while little memory is really left.
 */
import { createLogger } from "../observability/logger.ts";
import { anonymousMemoryBytes } from "../observability/metrics.ts";
import { socketBufferMeter } from "./cgroup.ts";

const MIB = 1024 * 1024;

/** From "short" on, a server works on fewer large calls at once, and refuses its heaviest clients sooner. */
export type MemoryLevel = "enough" | "short" | "critical";

/** Each level begins when less than this is free. The rest is for the code, the kernel, and work that was already admitted. */
const SHORT = { shareOfLimit: 0.375, maxBytes: 256 * MIB };
const CRITICAL = { shareOfLimit: 0.28, maxBytes: 128 * MIB };

/** At the critical level, a large request is received only if this much stays free beside all its copies. */
const LAST_RESERVE = { shareOfLimit: 1 / 8, maxBytes: 32 * MIB };
const COPIES_PER_REQUEST = 8;

/** A measurement reads a file, so there is one only after this much was allocated. */
const BETWEEN_MEASUREMENTS = { shareOfLimit: 1 / 128, maxBytes: 8 * MIB };
/** During a shortage there is also one at this interval, because not everything that allocates reports it. */
const SHORTAGE_CHECK_INTERVAL_MS = 20;
/**
 * During a shortage, garbage is collected when this much has accumulated. The runtime collects often then, but frees the
 * dead buffers only later.
 */
const MAX_GARBAGE = { shareOfLimit: 1 / 20, maxBytes: 32 * MIB };
const LOG_INTERVAL_MS = 60_000;

function unreclaimableMemoryMeter(): () => number {
  const socketBytes = socketBufferMeter();
  return () => anonymousMemoryBytes() + socketBytes();
}

export class MemoryGauge {
  level: MemoryLevel = "enough";
  #limitBytes: number;
  readonly #measure: () => number;
  #bytesBetweenMeasurements: number;
  #freeBytes = Infinity;
  #bytesSinceMeasurement = 0;
  /** The lowest use since the last collection. */
  #lowestBytes = 0;
  #isCheckScheduled = false;
  #loggedAtMs = -Infinity;

  constructor(limitBytes: number, measure: () => number = unreclaimableMemoryMeter()) {
    this.#limitBytes = limitBytes;
    this.#measure = measure;
    this.#bytesBetweenMeasurements = this.#bytesOf(BETWEEN_MEASUREMENTS);
  }

  /** Measures against another limit from now on. */
  changeLimit(limitBytes: number): void {
    this.#limitBytes = limitBytes;
    this.#bytesBetweenMeasurements = this.#bytesOf(BETWEEN_MEASUREMENTS);
    this.#update();
  }

  hasRoomForRequest(bytes: number): boolean {
    return (
      this.level !== "critical" || this.#freeBytes >= this.#bytesOf(LAST_RESERVE) + COPIES_PER_REQUEST * bytes
    );
  }

  recordAllocation(bytes: number): void {
    this.#bytesSinceMeasurement += bytes;
    if (this.#bytesSinceMeasurement >= this.#bytesBetweenMeasurements) this.#update();
  }

  #update(): void {
    this.#bytesSinceMeasurement = 0;
    let usedBytes = this.#measure();
    if (this.#levelAt(usedBytes) !== "enough" && usedBytes > this.#lowestBytes + this.#bytesOf(MAX_GARBAGE)) {
      Bun.gc(true);
      usedBytes = this.#lowestBytes = this.#measure();
    }
    this.#lowestBytes = Math.min(this.#lowestBytes, usedBytes);
    this.#freeBytes = this.#limitBytes - usedBytes;
    this.level = this.#levelAt(usedBytes);
    if (this.level === "enough") return;
    this.#scheduleCheck();
    if (performance.now() < this.#loggedAtMs + LOG_INTERVAL_MS) return;
    this.#loggedAtMs = performance.now();
    createLogger("server").warn("memory is short, so fewer calls are served at once", {
      usedBytes,
      limitBytes: this.#limitBytes,
    });
  }

  #scheduleCheck(): void {
    if (this.#isCheckScheduled) return;
    this.#isCheckScheduled = true;
    setTimeout(() => {
      this.#isCheckScheduled = false;
      this.#update();
    }, SHORTAGE_CHECK_INTERVAL_MS).unref();
  }

  #levelAt(usedBytes: number): MemoryLevel {
    const freeBytes = this.#limitBytes - usedBytes;
    if (freeBytes < this.#bytesOf(CRITICAL)) return "critical";
    return freeBytes < this.#bytesOf(SHORT) ? "short" : "enough";
  }

  #bytesOf({ shareOfLimit, maxBytes }: typeof SHORT): number {
    return Math.min(maxBytes, shareOfLimit * this.#limitBytes);
  }
}
