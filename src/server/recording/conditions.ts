/** Records journal events for disk problems, clock jumps, process pauses and the health of continuous backups. */
import { archiveWarnings, describeArchiveGap } from "../../health/archives.ts";
import type { LeadershipRecorderDependencies } from "./leadership.ts";
import type { ArchiveStatus } from "../../engine/node/feed/archive-progress.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import { formatDuration } from "../../base/format.ts";

export const JOURNAL_RECORDER_POLL_MS = 500;
/** The smallest clock jump or process pause that is recorded. */
const MIN_CLOCK_JUMP_MS = 2000;
/**
 * How long a new state must last before it is recorded. This prevents flapping, for example when a deletion briefly
 * frees space on a full disk, or while a backup agent looks for a new leader.
 */
const HEALTH_CHANGE_DEBOUNCE_MS = 5000;

export class HealthChangeRecorder {
  readonly #dependencies: LeadershipRecorderDependencies;
  #lastPollMonotonicMs: number;
  #lastPollWallClockMs: number;
  /** When the disk was last seen full. Null at first, and again once a "diskHasSpace" event is recorded. */
  #diskLastFullAtMs: number | null = null;
  /**
   * The last seen state of each archive, by archive name. `cause` names the state, and `sinceMs` is when it began. To
   * record a state in the journal only once, `sinceMs` is set to Infinity afterwards.
   */
  readonly #lastStateByArchive = new Map<string, { readonly cause: string; sinceMs: number }>();

  constructor(parts: LeadershipRecorderDependencies) {
    this.#dependencies = parts;
    [this.#lastPollMonotonicMs, this.#lastPollWallClockMs] = [parts.clock.nowMs(), parts.nowEpochMs()];
  }

  onNodeEvent(event: NodeEvent): void {
    const { journal } = this.#dependencies;
    switch (event.kind) {
      case "diskFull":
      case "diskShort":
        return this.#recordFullDisk();
      case "diskStalled":
        return void journal.record({ kind: event.kind, text: "has a disk that hangs" });
      case "diskResponds":
        return void journal.record({ kind: event.kind, text: "has a disk that responds again" });
      case "snapshotSent":
        return void journal.record({
          kind: event.kind,
          member: event.to,
          text: `was sent a snapshot of entry ${event.index}, to catch up`,
        });
      default:
    }
  }

  /**
   * Records the changes since the last poll. Recovery from a full disk is normally recorded only after
   * `HEALTH_CHANGE_DEBOUNCE_MS`. Pass `isLast` at shutdown to record it at once.
   */
  poll(isLast: boolean = false): void {
    const { node, journal, clock } = this.#dependencies;
    const { diskFull, role } = node.status();
    this.#detectClockJump();
    if (diskFull || node.health.isDiskNearlyFull) this.#recordFullDisk();
    else if (
      this.#diskLastFullAtMs !== null &&
      (isLast || clock.nowMs() - this.#diskLastFullAtMs >= HEALTH_CHANGE_DEBOUNCE_MS)
    ) {
      const atMs = Math.min(this.#diskLastFullAtMs + JOURNAL_RECORDER_POLL_MS, clock.nowMs());
      journal.record({ kind: "diskHasSpace", atMs, text: "has free disk space again" });
      this.#diskLastFullAtMs = null;
    }
    if (role === "leader")
      for (const archive of node.logFeed.archiveProgress.statuses())
        this.#recordArchiveStateIfChanged(archive);
    else this.#lastStateByArchive.clear();
  }

  #recordFullDisk(): void {
    if (this.#diskLastFullAtMs === null)
      this.#dependencies.journal.record({ kind: "diskFull", text: "has a full disk" });
    this.#diskLastFullAtMs = this.#dependencies.clock.nowMs();
  }

  #detectClockJump(): void {
    const { journal, clock, nowEpochMs } = this.#dependencies;
    const [nowMs, timeOfDayMs] = [clock.nowMs(), nowEpochMs()];
    const elapsedMs = nowMs - this.#lastPollMonotonicMs;
    const jumpMs = timeOfDayMs - this.#lastPollWallClockMs - elapsedMs;
    if (Math.abs(jumpMs) >= MIN_CLOCK_JUMP_MS) {
      const text = `had its clock jump ${formatDuration(Math.abs(jumpMs))} ${jumpMs > 0 ? "forward" : "back"}`;
      // Timestamp the event as if the clock had not jumped. After a jump into the past, the new time could be outside
      // the range that a journal query asks for.
      const [timeMs, lastMs] = [Math.round(timeOfDayMs - jumpMs), Math.round(timeOfDayMs)];
      journal.record({ kind: "clockJumped", timeMs, lastMs, text });
    }
    if (elapsedMs >= JOURNAL_RECORDER_POLL_MS + MIN_CLOCK_JUMP_MS) {
      const text = `did not run for about ${formatDuration(elapsedMs)}: its process was paused, or had no CPU time`;
      journal.record({
        kind: "paused",
        atMs: this.#lastPollMonotonicMs,
        lastMs: Math.round(timeOfDayMs),
        text,
      });
    }
    [this.#lastPollMonotonicMs, this.#lastPollWallClockMs] = [nowMs, timeOfDayMs];
  }

  #recordArchiveStateIfChanged(archive: ArchiveStatus): void {
    const { journal, clock } = this.#dependencies;
    const subject = `The archive ${archive.name}`.trim();
    const gap = describeArchiveGap(archive);
    const [cause, text] =
      archiveWarnings(archive)[0] ?? (gap === null ? ["", `${subject} is up to date.`] : ["backupGap", gap]);
    const seen = this.#lastStateByArchive.get(archive.name);
    if (seen?.cause !== cause)
      return void this.#lastStateByArchive.set(archive.name, { cause, sinceMs: clock.nowMs() });
    if (clock.nowMs() - seen.sinceMs < HEALTH_CHANGE_DEBOUNCE_MS) return;
    // Skip the event if an earlier leader has already recorded this state.
    if (journal.events.findLast((event) => event.text.startsWith(`${subject} `))?.cause !== cause)
      journal.record({
        kind: cause === "" ? "backupHealthy" : "backupFailing",
        member: null,
        atMs: seen.sinceMs,
        cause,
        text,
      });
    seen.sinceMs = Infinity;
  }
}
