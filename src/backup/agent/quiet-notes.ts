/**
 * Writes idle markers, which record that a cluster had no write until a certain time. Without them, a restore could not
 * tell an idle cluster from a dead backup agent (rule K3).
 */
import type { LogIndex } from "../../engine/raft/entry.ts";
import { writeMarker } from "../archive/archive-objects.ts";
import type { ArchivedHistory } from "../archive/catalogue.ts";
import { markerFormatVersionField, type HistoryName } from "../archive/layout.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";
import type { ConditionVariable } from "./condition.ts";
import { FailureLog } from "./failure-log.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import type { LogReader } from "./log-reader.ts";

/**
 * Markers pile up if old ones cannot be deleted, for example under a retention lock. Once a folder has this many, the
 * agent writes idle markers less often, to keep listings short.
 */
const THROTTLE_AT_MARKER_COUNT = 300;
const MARKER_INTERVAL_WHEN_TOO_MANY_MS = 3_600_000;

export class IdleMarkerWriter {
  readonly #dependencies: BackupAgentDependencies;
  readonly #condition: ConditionVariable;
  readonly #logUploadQueue: LogUploadQueue;
  readonly #logReader: LogReader;
  readonly #failureLog: FailureLog;
  #isWritingMarker = false;
  #isStopping = false;
  #wasThrottled = false;
  #lastMarkerAtMs = -Infinity;

  constructor(
    parts: BackupAgentDependencies,
    condition: ConditionVariable,
    queue: LogUploadQueue,
    reader: LogReader,
  ) {
    this.#dependencies = parts;
    this.#condition = condition;
    this.#logUploadQueue = queue;
    this.#logReader = reader;
    this.#failureLog = new FailureLog(parts.clock, parts.log, "note that the cluster is quiet");
  }

  /**
   * Stores an idle marker (an object of kind "quiet") if a member confirms that no write follows the last archived
   * entry. If the marker cannot be stored, the error is only logged.
   */
  async writeIfIdle(history: HistoryName, { spans, markers }: ArchivedHistory): Promise<void> {
    const end = spans.at(-1)?.last;
    if (end === undefined || this.#isWritingMarker) return;
    const { clock, wallMs, listingIntervalMs, log } = this.#dependencies;
    const hasMany = markers.length >= THROTTLE_AT_MARKER_COUNT;
    if (hasMany && !this.#wasThrottled)
      log.warn("old notes are not being deleted, so an idle cluster is recorded only once an hour", {
        notes: markers.length,
      });
    this.#wasThrottled = hasMany;
    if (hasMany && clock.nowMs() < this.#lastMarkerAtMs + MARKER_INTERVAL_WHEN_TOO_MANY_MS) return;
    // The marker says "no writes until time T". So read T first, and then wait for a member to confirm that there are
    // no new entries. Computing T afterwards from the monotonic clock would go wrong if the machine is suspended during
    // the wait.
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
   * Uploads all queued entries, and then a final idle marker. Rejects if the marker cannot be stored.
   *
   * The caller must first read `agentMs` from the agent's wall clock, and then wait for the log reader to catch up with
   * the cluster. That ensures that all writes up to `agentMs` have been read.
   */
  async flushLogAndWriteFinalMarker(history: HistoryName, agentMs: number): Promise<void> {
    this.#isStopping = true;
    const index = this.#logUploadQueue.nextIndexToRead - 1;
    const timeMs = this.#confirmedIdleUntilMs(agentMs);
    this.#logUploadQueue.requestUploadThrough(index);
    if (await this.#condition.until(() => this.#logUploadQueue.nextUploadIndex > index))
      await this.#writeIdleMarker(history, index, timeMs);
  }

  /** Takes the earlier of the agent's time and the member's time, so that one fast clock cannot overstate the idle period. */
  #confirmedIdleUntilMs(agentMs: number): number {
    return Math.floor(Math.min(agentMs, this.#logReader.memberWallClockAtCatchUpMs));
  }

  #hasNoWriteAfter(index: LogIndex): boolean {
    if (this.#isStopping || this.#condition.isClosed() || this.#logReader.successorClusterId !== null)
      return false;
    const { nextUploadIndex, userWritesUploadedThroughIndex, nextIndexToRead } = this.#logUploadQueue;
    const isWriteQueued = userWritesUploadedThroughIndex < nextIndexToRead - 1;
    // `index` is the archive's last entry. It can still be in this agent's queue, if another agent uploaded it. The
    // cluster counts as idle as long as no queued entry is a user write.
    return !isWriteQueued && nextUploadIndex - 1 <= index && index < nextIndexToRead;
  }

  #writeIdleMarker(history: HistoryName, index: LogIndex, timeMs: number): Promise<void> {
    const format = markerFormatVersionField(this.#logReader.lineage.waypoints.length > 0);
    return writeMarker(this.#dependencies.store, { ...history, ...format, kind: "quiet", index, timeMs });
  }
}
