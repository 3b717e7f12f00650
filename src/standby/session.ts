/**
 * Copies new revisions from the source to the standby over one connection. The caller must first have checked that the
 * two histories have not diverged.
 */
import { ConditionVariable } from "../backup/agent/condition.ts";
import { raftKvErrorOrRethrow, nullIfRaftKvError } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { SourcePosition } from "../net/wire/wire.ts";
import { RevisionBacklog } from "./backlog.ts";
import { fetchLatestRevision } from "./rpc/calls.ts";
import { changesAfter, type RevisionChanges } from "./rpc/changes.ts";
import type { StandbyWriter, StandbySyncContext } from "./claim.ts";
import { fetchLeasesOfKeys } from "./leases.ts";
import {
  isResponseTooLarge,
  BULK_DATA_CALL_TIMEOUT_MS,
  MAX_LINK_MESSAGE_BYTES,
  type ClusterLink,
} from "./rpc/link.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";
import { fetchConnectedMemberPosition, readSourcePosition } from "./rpc/position.ts";
import { WatchLagMonitor } from "./rpc/watch-guard.ts";
import {
  hasAuthEnabled,
  copyUsers,
  forceRecheckOfUsers,
  usersSeemUpToDate,
  minPauseBetweenUserChecksMs,
  type UserChangeDetectionEffort,
} from "./users.ts";

const LAG_MEASUREMENT_INTERVAL_MS = 1000;
/** The minimum pause between batches of writes to the standby, because fewer, larger writes are cheaper. */
const MIN_PAUSE_BETWEEN_WRITE_BATCHES_MS = 20;

export type StandbySyncTask = (session: StandbySyncSession) => Promise<void>;

export class StandbySyncSession implements StandbySyncContext {
  readonly dependencies: StandbySyncDependencies;
  readonly source: ClusterLink;
  readonly writer: StandbyWriter;
  readonly #progressConditionVariable: ConditionVariable;
  readonly #backlog: RevisionBacklog;
  readonly #watchLagMonitor: WatchLagMonitor;
  #lastReceivedSourceRevision: Revision;
  /** Whether the source's users may have changed without the standby knowing. It is true until they have been checked once. */
  #usersMayBeStale = true;
  #userCopyingQueueTail: Promise<void> = Promise.resolve();

  /** `start` is the revision after which `run` begins to watch the source. */
  constructor({ dependencies, source, writer }: StandbySyncContext, start: Revision = writer.state.revision) {
    this.dependencies = dependencies;
    this.source = source;
    this.writer = writer;
    this.#progressConditionVariable = new ConditionVariable(dependencies.clock);
    this.#backlog = new RevisionBacklog(dependencies);
    this.#watchLagMonitor = new WatchLagMonitor(
      dependencies.clock,
      dependencies.source.budget.sourceLoadLimits.maxWatchBacklogBytes,
    );
    this.#lastReceivedSourceRevision = start;
  }

  /**
   * Runs the session. First, `prepare` brings the standby up to the watch's start revision, while new revisions are
   * buffered. Then copying and the tasks in `others` run concurrently, until one of them resolves or rejects. When this
   * method ends, the connection is closed and all tasks have stopped.
   */
  async run(prepare: StandbySyncTask, ...others: readonly StandbySyncTask[]): Promise<void> {
    await using _ = this.#backlog;
    const prepared = prepare(this);
    const later = [() => this.#runCopyLoop(), () => this.#measureLagPeriodically(), ...others];
    // If the watch fails, `prepare` still finishes, so that a snapshot download is not wasted.
    const watching = [this.#receiveWatchEventsIntoBacklog(), this.#monitorWatchLag()].map((task) =>
      task.finally(() => prepared),
    );
    const tasks = [...watching, ...later.map((task) => prepared.then(() => task(this)))];
    try {
      await Promise.race(tasks);
    } catch (error) {
      this.#usersMayBeStale ||= raftKvErrorOrRethrow(error).code === "permissionDenied";
      this.writer.updateNotes({ agent: { lastConnectionError: raftKvErrorOrRethrow(error).message } });
      throw error;
    } finally {
      this.#progressConditionVariable.close();
      this.source[Symbol.dispose]();
      await Promise.all(tasks.map((task) => task.catch(nullIfRaftKvError)));
      await this.#flushBacklog().catch(nullIfRaftKvError);
    }
  }

  /** The last revision that the watch has delivered. The standby may not have it yet. */
  get lastReceivedSourceRevision(): Revision {
    return this.#lastReceivedSourceRevision;
  }

  /** Waits for `ms`. Rejects with RaftKvError if the session ends. */
  async pause(ms: number): Promise<void> {
    await this.#waitUntil(() => false, ms);
  }

  /** Resolves to whether the standby reaches the revision within the timeout. Rejects with RaftKvError if the session ends. */
  waitUntilStandbyHasRevision(revision: Revision, timeoutMs?: number): Promise<boolean> {
    return this.#waitUntil(() => this.writer.state.revision >= revision, timeoutMs);
  }

  /** Resolves to the latest revision of the source. */
  async refreshSourceRevision(): Promise<Revision> {
    const revision = await fetchLatestRevision(this.source);
    this.writer.recordSourceRevision(revision);
    return revision;
  }

  /**
   * Copies the source's users to the standby. A call waits for the previous call instead of sharing its result, because
   * the previous call's snapshot may predate the latest change of users.
   */
  copyUsers(depth: UserChangeDetectionEffort): Promise<void> {
    this.#userCopyingQueueTail = this.#userCopyingQueueTail.then(() => copyUsers(this, depth));
    return this.#userCopyingQueueTail;
  }

  /**
   * Writes the batch to the standby, skipping revisions that the standby already has. If the source's users have
   * changed, the caller must first copy them or restrict reads to root (see `copyUsers`). That keeps a user whose
   * permission was revoked from reading the new revisions.
   */
  async copyRevisions(batch: readonly RevisionChanges[]): Promise<void> {
    const { writer } = this;
    const lacking = batch.filter(({ revision }) => revision > writer.state.revision);
    if (lacking.length === 0) return;
    if (writer.state.loads === 0 || lacking[0]?.revision !== writer.state.revision + 1)
      throw this.source.unavailableError(`revision ${writer.state.revision + 1} has not arrived`);
    const versions = lacking.flatMap(({ encodedKeyVersions }) => encodedKeyVersions);
    // Ignore a failure to fetch the leases, because the revisions must be stored even if the source has just failed.
    // `copyLeasesPeriodically` can copy the leases later.
    const leases = (await fetchLeasesOfKeys(this.source, versions).catch(nullIfRaftKvError)) ?? [];
    await writer.write(await writer.uploadInChunks([...leases, ...versions]));
    this.#progressConditionVariable.notifyAll();
  }

  async #waitUntil(holds: () => boolean, timeoutMs?: number): Promise<boolean> {
    const isTrue = await this.#progressConditionVariable.until(holds, timeoutMs);
    if (this.#progressConditionVariable.isClosed())
      throw this.source.unavailableError("the connection has ended");
    return isTrue;
  }

  async #receiveWatchEventsIntoBacklog(): Promise<void> {
    try {
      for await (const changes of changesAfter(this.source, this.#lastReceivedSourceRevision, false)) {
        this.writer.recordSourceRevision(changes.revision);
        if (changes.revision !== this.#lastReceivedSourceRevision + 1)
          throw this.source.unavailableError(
            `its watch went from revision ${this.#lastReceivedSourceRevision} to ${changes.revision}`,
          );
        this.#lastReceivedSourceRevision = changes.revision;
        await this.#backlog.add(changes);
        this.#progressConditionVariable.notifyAll();
        const fault = this.#watchLagMonitor.recordRevisionAndGetStopReason(changes);
        if (fault !== null) throw this.source.unavailableError(fault);
      }
    } catch (error) {
      // If a revision is too large for a watch response, the next connection must catch up from a snapshot. To force
      // that, store a huge `meanRevisionBytes`. The next connection estimates its backlog from this value, and will
      // find the backlog too large for a watch.
      if (isResponseTooLarge(error))
        this.writer.updateNotes({
          progress: { meanRevisionBytes: (this.#watchLagMonitor.meanRevisionBytes = MAX_LINK_MESSAGE_BYTES) },
        });
      throw error;
    }
  }

  /**
   * Polls the source, to detect when the watch falls too far behind. The polls use `BULK_DATA_CALL_TIMEOUT_MS`, because they
   * may queue behind the chunks of a snapshot.
   */
  #monitorWatchLag(): Promise<void> {
    return this.#watchLagMonitor.run(
      () => fetchConnectedMemberPosition(this.source, BULK_DATA_CALL_TIMEOUT_MS),
      (ms) => this.pause(ms),
    );
  }

  async #runCopyLoop(): Promise<void> {
    const { clock } = this.dependencies;
    this.#usersMayBeStale = false;
    for (;;) {
      await this.#waitUntil(() => this.#backlog.batchCount > 0);
      const startMs = clock.nowMs();
      const steps = this.#backlog.closeLastBatchAndCountBatches();
      this.#usersMayBeStale = !(await usersSeemUpToDate(this));
      if (this.#usersMayBeStale) await this.copyUsers("quick");
      this.#usersMayBeStale = false;
      for (let step = 0; step < steps; step++) await this.copyRevisions(this.#backlog.take());
      await this.pause(
        Math.max(
          MIN_PAUSE_BETWEEN_WRITE_BATCHES_MS,
          startMs + minPauseBetweenUserChecksMs(this) - clock.nowMs(),
        ),
      );
    }
  }

  /**
   * Writes the remaining backlog to the standby after the connection has ended. If the source is lost, the backlog is
   * the only copy of its last revisions.
   *
   * The agent can no longer check whether the source's users have changed. It could mark the standby's users as stale
   * to be safe, but a standby with stale users lets only root read. That would lock clients out whenever a busy source
   * fails, so the agent marks the users only if there was a sign of a change.
   */
  async #flushBacklog(): Promise<void> {
    const { writer } = this;
    if (this.#backlog.batchCount === 0 || this.#lastReceivedSourceRevision <= writer.state.revision) return;
    if (this.#usersMayBeStale || writer.notes.users.isCopyPending) {
      if (!(await hasAuthEnabled(writer.standby))) return;
      // The write below marks the standby's users as stale (`isCopyPending`). The next agent must clear that mark. Also
      // invalidate the auth status in the notes, which makes the next agent download the users.
      forceRecheckOfUsers(this);
      // While `isCopyPending` is set, only root may read keys. Store the flag in a separate write, before the
      // revisions. In a combined write, members would apply the revisions first, so other users could briefly read
      // them.
      await writer.saveNotes({ users: { isCopyPending: true } });
    }
    while (this.#backlog.batchCount > 0) await this.copyRevisions(this.#backlog.take());
  }

  /**
   * Measures and stores the lag every second. Each measurement makes a linearizable read at the source. If the
   * connected member has lost its leader, that read fails and ends the session.
   */
  async #measureLagPeriodically(): Promise<void> {
    const { writer, source } = this;
    const seen: { readonly upToDateAsOfMs: number; readonly sourcePosition: SourcePosition }[] = [];
    for (;;) {
      const [timeMs, own] = [writer.standbyWallClockMs, writer.state.revision];
      const now = await readSourcePosition(source);
      if (now.revision < own) throw source.unavailableError("its revision has gone back");
      writer.recordSourceRevision(now.revision);
      seen.push({ upToDateAsOfMs: timeMs, sourcePosition: now });
      const isCurrent = await this.waitUntilStandbyHasRevision(now.revision, LAG_MEASUREMENT_INTERVAL_MS);
      const count =
        seen.findLastIndex(({ sourcePosition }) => sourcePosition.revision <= writer.state.revision) + 1;
      writer.updateNotes({ progress: { ...seen.splice(0, count).at(-1) } });
      if (isCurrent) this.dependencies.source.budget.resetReconnectBackoff();
      await writer.saveNotes({
        progress: {
          lagMs: Math.max(0, writer.standbyWallClockMs - writer.notes.progress.upToDateAsOfMs),
          indexMinusRevision: now.index - now.revision,
          meanRevisionBytes: Math.ceil(this.#watchLagMonitor.meanRevisionBytes),
        },
        agent: { notFollowingReason: "", lastConnectionError: "" },
      });
      if (isCurrent) await this.pause(LAG_MEASUREMENT_INTERVAL_MS);
    }
  }
}
