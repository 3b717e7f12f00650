/**
 * Decides how an archive catches up with its **backlog**, the entries that it lacks, when space may be short (rule K10).
 *
 * A part of the backlog does not make the archive current, and may take the room that a new base needs. So while space
 * is short, the backlog is copied only if a trial shows that all of it fits (space-trial.ts). If only a base fits, the
 * agent waits for more space, and then stores the base and skips the backlog. If neither fits, it keeps waiting.
 *
 * A trial delays the uploads, so an archive with ample or unknown free space gets none until a write has failed.
 *
 * The wait before a backlog is skipped lasts 30 s. If the agent cannot find out whether the backlog fits, it copies it.
 */
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import { ADVICE_FOR_FULL_ARCHIVE } from "../../engine/node/feed/archive-progress.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import { entriesFromWire, entriesToWire } from "../../net/wire/codec.ts";
import type { HistoryName } from "../archive/layout.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";
import type { BaseUploader } from "./base-uploader.ts";
import type { ConditionVariable } from "./condition.ts";
import { FailureLog } from "./failure-log.ts";
import type { LogUploadQueue, UploadGuard } from "./log-queue.ts";
import type { LogReader } from "./log-reader.ts";
import type { SourceMember } from "./sources.ts";
import { isLackOfSpace, tryToStore } from "./space-trial.ts";

/** Space is short if less than this and two bases is free. The margin is for data that has grown within the backlog. */
const AMPLE_FREE_BYTES = 256 * 1024 * 1024;
/** A passed trial holds until no upload has succeeded for the upload interval plus this time. */
const INTERRUPTED_AFTER_MS = 10_000;
/** The backlog is skipped only this long after a base was seen to fit, because someone may be freeing more space. */
export const WAIT_FOR_MORE_SPACE_MS = 30_000;
/**
 * If no trial can be completed for this long, the entries are uploaded without one: the cluster may be lost, and the
 * queue may hold their only copy. If the backlog is known not to fit, the limit is WAIT_FOR_MORE_SPACE_MS.
 */
const UPLOAD_WITHOUT_TRIAL_AFTER_MS = 5000;
const INTERRUPTED_TRIAL_PAUSE_MS = 500;
/** A failed trial is repeated after this many times its duration, because it loads a member and fills the disk. */
const REST_TO_TRIAL_RATIO = 5;
const MAX_REST_MS = 300_000;
const MIN_REST_BETWEEN_BASES_MS = 10_000;
const READ_TIMEOUT_MS = 5000;

interface SpaceGuardDependencies {
  readonly agentDependencies: BackupAgentDependencies;
  readonly condition: ConditionVariable;
  readonly logUploadQueue: LogUploadQueue;
  readonly logReader: LogReader;
  readonly baseUploader: BaseUploader;
  readonly historyName: () => HistoryName;
  readonly hasBackupTaskEnded: () => boolean;
}

/** The backlog that begins at `firstIndex` has not fitted since `sinceMs`. */
interface Shortage {
  readonly firstIndex: LogIndex;
  readonly sinceMs: number;
  /** Null if the last attempt failed for another reason. */
  error: RaftKvError | null;
  /** The last trial of a base, unless that showed too little room. `fits` is false if the store allows no trial. */
  baseTrial: { readonly atMs: number; readonly fits: boolean } | null;
  nextBaseAttemptAtMs: number;
}

export class SpaceGuard implements UploadGuard {
  /** Set when the agent is stopping. It has little time left then, and its queue is about to be lost. */
  isStopping = false;
  #restMs = 0;
  readonly #parts: SpaceGuardDependencies;
  readonly #baseFailureLog: FailureLog;
  #lastShortage: Shortage | null = null;
  #noTrialUntilMs = -Infinity;
  #trialsInterruptedSinceMs: number | null = null;

  constructor(parts: SpaceGuardDependencies) {
    this.#parts = parts;
    const { clock, log } = parts.agentDependencies;
    this.#baseFailureLog = new FailureLog(clock, log, "store a base in place of the backlog");
  }

  /** Text that completes the sentence "The archive …", or null if no write waits for space. */
  get problemText(): string | null {
    const shortage = this.#shortage;
    if (shortage?.error && shortage.baseTrial?.fits)
      return `has room for a new base, but not for all the writes that it lacks. ${ADVICE_FOR_FULL_ARCHIVE}. Otherwise its agent soon stores only the base, which leaves a gap`;
    const error = shortage?.error ?? this.#parts.baseUploader.lackOfSpace;
    return error === null
      ? null
      : `is out of space (${error.message}). ${ADVICE_FOR_FULL_ARCHIVE}, and its agent continues by itself`;
  }

  async needsTrial(): Promise<boolean> {
    const { logUploadQueue: queue, logReader: reader, baseUploader, hasBackupTaskEnded } = this.#parts;
    // An upload is atomic, so a backlog of one object is its own trial.
    const isOneObject = queue.fitsInOneObject && queue.nextIndexToRead > reader.lineage.appliedIndex;
    if (this.#nowMs() <= this.#noTrialUntilMs || isOneObject || hasBackupTaskEnded()) return false;
    const freeBytes = (await this.#parts.agentDependencies.store.freeBytes?.()) ?? null;
    const isShort = freeBytes !== null && freeBytes < AMPLE_FREE_BYTES + 2 * baseUploader.listedBaseBytes;
    const hasFailed = this.#lastShortage !== null || baseUploader.lackOfSpace !== null;
    return isShort || (hasFailed && !this.isStopping);
  }

  async rest(backoffMs: number): Promise<void> {
    const { condition, hasBackupTaskEnded } = this.#parts;
    await condition.pause(backoffMs);
    if (this.#restMs > backoffMs)
      await condition.until(() => this.isStopping || hasBackupTaskEnded(), this.#restMs - backoffMs);
  }

  async tryBacklog(): Promise<void> {
    const { agentDependencies, condition, historyName } = this.#parts;
    const startMs = this.#nowMs();
    const outcome = await tryToStore(agentDependencies.store, historyName(), this.#readBacklog()).catch(
      (error: unknown) => {
        this.#trialsInterruptedSinceMs = null;
        if (isLackOfSpace(error)) this.#restMs = this.#restAfterMs(startMs);
        throw error;
      },
    );
    if (outcome.kind === "interrupted") {
      const limitMs = this.#shortage === null ? UPLOAD_WITHOUT_TRIAL_AFTER_MS : WAIT_FOR_MORE_SPACE_MS;
      if (!this.isStopping && this.#nowMs() < (this.#trialsInterruptedSinceMs ??= startMs) + limitMs)
        return condition.pause(INTERRUPTED_TRIAL_PAUSE_MS);
      agentDependencies.log.warn("cannot tell whether the backlog fits into the archive; copying it", {
        why: outcome.error.message,
      });
    }
    this.#allowUploads();
  }

  recordUpload(): void {
    this.#lastShortage = null;
    this.#restMs = 0;
    if (this.#nowMs() <= this.#noTrialUntilMs) this.#allowUploads();
  }

  async skipBacklogIfDue(error: unknown): Promise<boolean> {
    const { logUploadQueue: queue, baseUploader, hasBackupTaskEnded } = this.#parts;
    if (!isLackOfSpace(error)) {
      if (this.#lastShortage !== null) this.#lastShortage.error = null;
      this.#restMs = 0;
      return false;
    }
    const startMs = this.#nowMs();
    this.#noTrialUntilMs = -Infinity;
    if (queue.nextIndexToRead === 0) return false;
    const shortage = (this.#lastShortage = this.#shortage ?? {
      firstIndex: queue.nextUploadIndex,
      sinceMs: startMs,
      error,
      baseTrial: null,
      nextBaseAttemptAtMs: startMs,
    });
    shortage.error = error;
    if (hasBackupTaskEnded() || baseUploader.isWritingBase) return false;
    try {
      const isSkipped = await this.#advanceTowardsSkipping(shortage);
      if (isSkipped) this.#baseFailureLog.recordSuccess();
      return isSkipped;
    } catch (failure) {
      if (isLackOfSpace(failure)) shortage.baseTrial = null;
      else this.#baseFailureLog.recordAndGetBackoffMs(failure);
      shortage.nextBaseAttemptAtMs =
        this.#nowMs() + Math.max(MIN_REST_BETWEEN_BASES_MS, this.#restAfterMs(startMs));
      return false;
    }
  }

  /** A shortage is over once the queue has moved on, for whatever reason. */
  get #shortage(): Shortage | null {
    return this.#lastShortage?.firstIndex === this.#parts.logUploadQueue.nextUploadIndex
      ? this.#lastShortage
      : null;
  }

  /** Takes the step that is due, if any. Resolves to whether the backlog was skipped. Rejects with RaftKvError. */
  async #advanceTowardsSkipping(shortage: Shortage): Promise<boolean> {
    const { agentDependencies, baseUploader, historyName } = this.#parts;
    const hasWaited = (sinceMs: number): boolean => this.#nowMs() >= sinceMs + WAIT_FOR_MORE_SPACE_MS;
    if (hasWaited(shortage.sinceMs) && (await baseUploader.skipToEndOfArchive())) return true;
    if (this.#nowMs() < shortage.nextBaseAttemptAtMs) return false;
    if (shortage.baseTrial !== null)
      return hasWaited(shortage.baseTrial.atMs) && (await baseUploader.skipToNewBase());
    const outcome = await tryToStore(agentDependencies.store, historyName(), baseUploader.readNewBase());
    if (outcome.kind === "interrupted") throw outcome.error;
    shortage.baseTrial = { atMs: this.#nowMs(), fits: outcome.kind === "fits" };
    agentDependencies.log.warn(
      "the backlog does not fit into the archive; unless space is freed, the agent will try to skip it for a new base",
      { firstIndex: shortage.firstIndex, waitSeconds: WAIT_FOR_MORE_SPACE_MS / 1000 },
    );
    return false;
  }

  /** Yields what the archive needs to become current without skipping anything: the backlog, and a base if it needs one. */
  async *#readBacklog(): AsyncGenerator<Uint8Array> {
    const { logUploadQueue: queue, logReader: reader, baseUploader, agentDependencies } = this.#parts;
    // Holding the queue back is safe only while the cluster has its entries too.
    if (!(await reader.clusterHasAppliedQueuedEntries()))
      throw new RaftKvError("unavailable", "no member confirms that it has the queued entries");
    const lastIndex = reader.lineage.appliedIndex;
    const sources = [...new Set([reader.source ?? [], agentDependencies.sourceMembers.all].flat())];
    let from = queue.nextIndexToRead;
    let needsBase = baseUploader.latestBaseName === null && !baseUploader.isWritingBase;
    for (const entries of queue.queuedEntries) yield entriesToWire(entries);
    while (from > 0 && from <= lastIndex) {
      const entries = await this.#readEntries(sources, from);
      needsBase ||= entries === null;
      if (entries === null) break;
      from += entries.length;
      yield entriesToWire(entries);
    }
    if (needsBase) yield* baseUploader.readNewBase();
  }

  /**
   * Resolves to one or more entries, or to null if the members that answer have discarded them. Moves the member that
   * served them to the front of `sources`. Rejects with RaftKvError.
   */
  async #readEntries(sources: SourceMember[], from: LogIndex): Promise<readonly Entry[] | null> {
    const { clusterId } = this.#parts.historyName();
    let isGone = false;
    for (const [at, source] of sources.entries()) {
      if (this.#parts.hasBackupTaskEnded()) throw new RaftKvError("unavailable", "the backup has ended");
      const reply = await source
        .call("ReadLog", { clusterId, from }, READ_TIMEOUT_MS)
        .catch(nullIfRaftKvError);
      if (reply?.clusterId !== clusterId) continue;
      isGone ||= reply.isGone;
      const entries = entriesFromWire(from, reply.entries);
      if (entries.length === 0) continue;
      sources.unshift(...sources.splice(at, 1));
      return entries;
    }
    if (isGone) return null;
    throw new RaftKvError("unavailable", "no member serves the log");
  }

  #allowUploads(): void {
    this.#noTrialUntilMs =
      this.#nowMs() + this.#parts.agentDependencies.uploadIntervalMs + INTERRUPTED_AFTER_MS;
    this.#trialsInterruptedSinceMs = null;
    this.#restMs = 0;
  }

  #restAfterMs(startMs: number): number {
    return Math.min(MAX_REST_MS, REST_TO_TRIAL_RATIO * (this.#nowMs() - startMs));
  }

  #nowMs(): number {
    return this.#parts.condition.clock.nowMs();
  }
}
