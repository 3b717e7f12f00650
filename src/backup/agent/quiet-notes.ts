/**
 * Writes idle markers, which record that a cluster had no write until a certain time. Without them, a restore could not
 * tell an idle cluster from a dead backup agent (rule K3).
 */
import type { LogIndex } from "../../engine/raft/entry.ts";
import { writeMarker } from "../archive/archive-objects.ts";
import type { ArchivedHistory } from "../archive/catalogue.ts";
import { formatVersionFieldForMarker, type HistoryName } from "../archive/layout.ts";
import type { AgentParts } from "./agent-parts.ts";
import type { ConditionVariable } from "./condition.ts";
import { FailureLog } from "./failure-log.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import type { LogReader } from "./log-reader.ts";

/**
 * If a folder has this many markers, old ones are not being deleted, for example because of a retention lock. The agent
 * then writes idle markers less often, to keep listings short.
 */
const THROTTLE_AT_MARKER_COUNT = 300;
const THROTTLED_MARKER_INTERVAL_MS = 3_600_000;

export class IdleMarkerWriter {
  readonly #parts: AgentParts;
  readonly #condition: ConditionVariable;
  readonly #uploadQueue: LogUploadQueue;
  readonly #logReader: LogReader;
  readonly #failureLog: FailureLog;
  #isWritingMarker = false;
  #isStopping = false;
  #wasThrottled = false;
  #lastMarkerAtMs = -Infinity;

  constructor(parts: AgentParts, condition: ConditionVariable, queue: LogUploadQueue, reader: LogReader) {
    this.#parts = parts;
    this.#condition = condition;
    this.#uploadQueue = queue;
    this.#logReader = reader;
    this.#failureLog = new FailureLog(parts.clock, parts.log, "note that the cluster is quiet");
  }

  /**
   * Stores an idle marker (an object of kind "quiet") if a member confirms that no write follows the last archived
   * entry. If the marker cannot be stored, the error is only logged.
   */
  async writeIfIdle(history: HistoryName, { spans, notes }: ArchivedHistory): Promise<void> {
    const end = spans.at(-1)?.last;
    if (end === undefined || this.#isWritingMarker) return;
    const { clock, wallMs, listingIntervalMs, log } = this.#parts;
    const hasMany = notes.length >= THROTTLE_AT_MARKER_COUNT;
    if (hasMany && !this.#wasThrottled)
      log.warn("old notes are not being deleted, so an idle cluster is recorded only once an hour", {
        notes: notes.length,
      });
    this.#wasThrottled = hasMany;
    if (hasMany && clock.nowMs() < this.#lastMarkerAtMs + THROTTLED_MARKER_INTERVAL_MS) return;
    // Read the wall clock before asking the member. Calculating this time afterwards from the monotonic clock would be
    // wrong if the machine was suspended in between.
    const agentMs = wallMs();
    const startMs = clock.nowMs();
    this.#isWritingMarker = true;
    try {
      const isRead = await this.#condition.until(
        () => this.#logReader.caughtUpAtMs > startMs,
        listingIntervalMs,
      );
      const timeMs = this.#confirmedIdleUntilMs(agentMs);
      if (!isRead || !this.#hasNoWriteAfter(end.index) || timeMs <= end.timeMs) return;
      await this.#writeIdleMarker(history, end.index, timeMs);
      this.#lastMarkerAtMs = startMs;
      this.#failureLog.recordSuccess();
    } catch (error) {
      this.#failureLog.recordAndGetBackoffMs(error);
    } finally {
      this.#isWritingMarker = false;
    }
  }

  /**
   * Uploads all queued entries, and then a final idle marker. The log reader must have caught up with the cluster after
   * the wall-clock time `agentMs`. Rejects if the marker cannot be stored.
   */
  async flushLogAndWriteFinalMarker(history: HistoryName, agentMs: number): Promise<void> {
    this.#isStopping = true;
    const index = this.#uploadQueue.nextIndexToRead - 1;
    const timeMs = this.#confirmedIdleUntilMs(agentMs);
    this.#uploadQueue.requestUploadThrough(index);
    if (await this.#condition.until(() => this.#uploadQueue.nextUploadIndex > index))
      await this.#writeIdleMarker(history, index, timeMs);
  }

  /** Returns the earlier of the agent's time and the member's, so that one clock that is ahead cannot overstate the idle period. */
  #confirmedIdleUntilMs(agentMs: number): number {
    return Math.floor(Math.min(agentMs, this.#logReader.memberWallClockAtCatchUpMs));
  }

  #hasNoWriteAfter(index: LogIndex): boolean {
    if (this.#isStopping || this.#condition.isClosed() || this.#logReader.successorClusterId !== null)
      return false;
    const { nextUploadIndex, writesUploadedThroughIndex, nextIndexToRead } = this.#uploadQueue;
    const isWriteQueued = writesUploadedThroughIndex < nextIndexToRead - 1;
    // `index` is the archive's last entry. Accept it even if it is still in this agent's queue, which happens when
    // another agent has uploaded it first.
    return !isWriteQueued && nextUploadIndex - 1 <= index && index < nextIndexToRead;
  }

  #writeIdleMarker(history: HistoryName, index: LogIndex, timeMs: number): Promise<void> {
    const format = formatVersionFieldForMarker(this.#logReader.lineage.waypoints.length > 0);
    return writeMarker(this.#parts.store, { ...history, ...format, kind: "quiet", index, timeMs });
  }
}
