/** A session copies new revisions over one connection, after the source has been shown to have the standby's history. */
import { ConditionVariable } from "../backup/agent/condition.ts";
import { expectedError, nullIfExpected } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { SourcePosition } from "../net/wire/wire.ts";
import { Backlog } from "./backlog.ts";
import { latestRevision } from "./rpc/calls.ts";
import { changesAfter, type RevisionChanges } from "./rpc/changes.ts";
import type { StandbyWriter, FollowContext } from "./claim.ts";
import { fetchLeasesOfKeys } from "./leases.ts";
import {
  isResponseTooLarge,
  LONG_CALL_TIMEOUT_MS,
  MAX_LINK_MESSAGE_BYTES,
  type ClusterLink,
} from "./rpc/link.ts";
import type { FollowDependencies } from "./dependencies.ts";
import { readMemberPosition, readSourcePosition } from "./rpc/position.ts";
import { WatchLagMonitor } from "./rpc/watch-guard.ts";
import {
  hasAuthEnabled,
  copyUsers,
  invalidateAuthVersion,
  hasCurrentUsers,
  usersCheckPauseMs,
  type UsersCheckDepth,
} from "./users.ts";

const LAG_INTERVAL_MS = 1000;
/** The minimum pause between batches of writes to the standby, because fewer, larger writes are cheaper. */
const BATCH_DELAY_MS = 20;

export type FollowTask = (session: FollowSession) => Promise<void>;

export class FollowSession implements FollowContext {
  readonly parts: FollowDependencies;
  readonly source: ClusterLink;
  readonly writer: StandbyWriter;
  readonly #condition: ConditionVariable;
  readonly #backlog: Backlog;
  readonly #watchLagMonitor: WatchLagMonitor;
  #receivedRevision: Revision;
  /** Whether the source's users may have changed without the standby knowing. It is true until they have been checked once. */
  #usersMayBeStale = true;
  #lastUsersCopy: Promise<void> = Promise.resolve();

  /** The watch delivers the revisions after `start`. */
  constructor({ parts, source, writer }: FollowContext, start: Revision = writer.state.revision) {
    this.parts = parts;
    this.source = source;
    this.writer = writer;
    this.#condition = new ConditionVariable(parts.clock);
    this.#backlog = new Backlog(parts);
    this.#watchLagMonitor = new WatchLagMonitor(
      parts.clock,
      parts.source.budget.loadLimits.maxWatchBacklogBytes,
    );
    this.#receivedRevision = start;
  }

  /**
   * Runs the session. First `prepare` brings the standby to at least `start`, while the watch buffers new revisions.
   * Then all tasks run, and the first one to end decides the result. Afterwards the connection is closed, and no task
   * writes to the standby.
   */
  async run(prepare: FollowTask, ...others: readonly FollowTask[]): Promise<void> {
    await using _ = this.#backlog;
    const prepared = prepare(this);
    const later = [() => this.#apply(), () => this.#measureLag(), ...others];
    // If the watch fails, `prepare` still finishes, so that a snapshot download is not wasted.
    const watching = [this.#readWatch(), this.#monitorWatchLag()].map((task) => task.finally(() => prepared));
    const tasks = [...watching, ...later.map((task) => prepared.then(() => task(this)))];
    try {
      await Promise.race(tasks);
    } catch (error) {
      this.#usersMayBeStale ||= expectedError(error).code === "permissionDenied";
      this.writer.updateNotes({ agent: { lastConnectionError: expectedError(error).message } });
      throw error;
    } finally {
      this.#condition.end();
      this.source[Symbol.dispose]();
      await Promise.all(tasks.map((task) => task.catch(nullIfExpected)));
      await this.#drain().catch(nullIfExpected);
    }
  }

  /** The last revision that the watch has delivered. The standby may not have it yet. */
  get receivedRevision(): Revision {
    return this.#receivedRevision;
  }

  /** Waits for `ms`. Rejects with RaftKvError if the session ends. */
  async pause(ms: number): Promise<void> {
    await this.#until(() => false, ms);
  }

  /** Resolves to whether the standby reaches the revision within the timeout. Rejects with RaftKvError if the session ends. */
  waitForRevision(revision: Revision, timeoutMs?: number): Promise<boolean> {
    return this.#until(() => this.writer.state.revision >= revision, timeoutMs);
  }

  /** Resolves to the latest revision of the source. */
  async sourceRevision(): Promise<Revision> {
    const revision = await latestRevision(this.source);
    this.writer.recordSourceRevision(revision);
    return revision;
  }

  /**
   * Copies the source's users to the standby. Calls run one at a time, so that a snapshot that is already downloading
   * is never assumed to contain a later change.
   */
  copyUsers(depth: UsersCheckDepth): Promise<void> {
    this.#lastUsersCopy = this.#lastUsersCopy.then(() => copyUsers(this, depth));
    return this.#lastUsersCopy;
  }

  /**
   * Writes to the standby the revisions of the batch that it lacks. The caller must first have checked the source for
   * changed users.
   */
  async copy(batch: readonly RevisionChanges[]): Promise<void> {
    const { writer } = this;
    const lacking = batch.filter(({ revision }) => revision > writer.state.revision);
    if (lacking.length === 0) return;
    if (writer.state.loads === 0 || lacking[0]?.revision !== writer.state.revision + 1)
      throw this.source.unavailableError(`revision ${writer.state.revision + 1} has not arrived`);
    const versions = lacking.flatMap(({ items }) => items);
    // Errors are ignored here, because the revisions must be stored even if the source has just failed.
    const leases = (await fetchLeasesOfKeys(this.source, versions).catch(nullIfExpected)) ?? [];
    await writer.write(await writer.uploadInChunks([...leases, ...versions]));
    this.#condition.notifyAll();
  }

  async #until(holds: () => boolean, timeoutMs?: number): Promise<boolean> {
    const isTrue = await this.#condition.until(holds, timeoutMs);
    if (this.#condition.hasEnded()) throw this.source.unavailableError("the connection has ended");
    return isTrue;
  }

  async #readWatch(): Promise<void> {
    try {
      for await (const changes of changesAfter(this.source, this.#receivedRevision, false)) {
        this.writer.recordSourceRevision(changes.revision);
        if (changes.revision !== this.#receivedRevision + 1)
          throw this.source.unavailableError(
            `its watch went from revision ${this.#receivedRevision} to ${changes.revision}`,
          );
        this.#receivedRevision = changes.revision;
        await this.#backlog.add(changes);
        this.#condition.notifyAll();
        const fault = this.#watchLagMonitor.recordDelivery(changes);
        if (fault !== null) throw this.source.unavailableError(fault);
      }
    } catch (error) {
      // A revision was too large for a watch response. Storing a huge mean revision size makes the next connection
      // catch up from a snapshot instead.
      if (isResponseTooLarge(error))
        this.writer.updateNotes({
          progress: { meanRevisionBytes: (this.#watchLagMonitor.meanRevisionBytes = MAX_LINK_MESSAGE_BYTES) },
        });
      throw error;
    }
  }

  /**
   * Runs the check for a lagging watch. Its calls have the long timeout, because they may queue behind the chunks of a
   * snapshot.
   */
  #monitorWatchLag(): Promise<void> {
    return this.#watchLagMonitor.run(
      () => readMemberPosition(this.source, LONG_CALL_TIMEOUT_MS),
      (ms) => this.pause(ms),
    );
  }

  async #apply(): Promise<void> {
    const { clock } = this.parts;
    this.#usersMayBeStale = false;
    for (;;) {
      await this.#until(() => this.#backlog.batchCount > 0);
      const startMs = clock.nowMs();
      const steps = this.#backlog.closeBatch();
      this.#usersMayBeStale = !(await hasCurrentUsers(this));
      if (this.#usersMayBeStale) await this.copyUsers("quick");
      this.#usersMayBeStale = false;
      for (let step = 0; step < steps; step++) await this.copy(this.#backlog.take());
      await this.pause(Math.max(BATCH_DELAY_MS, startMs + usersCheckPauseMs(this) - clock.nowMs()));
    }
  }

  /**
   * Writes the remaining backlog after the connection has ended, since it may be the only copy of the source's last
   * revisions.
   * The source's users can no longer be checked, and count as unchanged unless there was a sign of a change. Otherwise
   * every source that fails under load would leave a standby that serves only root.
   */
  async #drain(): Promise<void> {
    const { writer } = this;
    if (this.#backlog.batchCount === 0 || this.#receivedRevision <= writer.state.revision) return;
    if (this.#usersMayBeStale || writer.notes.users.isCopyPending) {
      if (!(await hasAuthEnabled(writer.standby))) return;
      // Make the next agent download the users again. An agent of release 0.5 would otherwise never lift the
      // restriction to root that is set below.
      invalidateAuthVersion(this);
      // `isCopyPending` restricts reads to root, and must take effect before the new revisions are readable. It needs its
      // own write, because members apply a write's revisions before its notes.
      await writer.save({ users: { isCopyPending: true } });
    }
    while (this.#backlog.batchCount > 0) await this.copy(this.#backlog.take());
  }

  /**
   * Measures and stores the lag every second. The linearizable reads also end the session if the source's member has
   * lost its leader.
   */
  async #measureLag(): Promise<void> {
    const { writer, source } = this;
    const seen: { readonly currentMs: number; readonly position: SourcePosition }[] = [];
    for (;;) {
      const [timeMs, own] = [writer.standbyTimeMs, writer.state.revision];
      const now = await readSourcePosition(source);
      if (now.revision < own) throw source.unavailableError("its revision has gone back");
      writer.recordSourceRevision(now.revision);
      seen.push({ currentMs: timeMs, position: now });
      const isCurrent = await this.waitForRevision(now.revision, LAG_INTERVAL_MS);
      const count = seen.findLastIndex(({ position }) => position.revision <= writer.state.revision) + 1;
      writer.updateNotes({ progress: { ...seen.splice(0, count).at(-1) } });
      if (isCurrent) this.parts.source.budget.resetSessionBackoff();
      await writer.save({
        progress: {
          lagMs: Math.max(0, writer.standbyTimeMs - writer.notes.progress.currentMs),
          indexMinusRevision: now.index - now.revision,
          meanRevisionBytes: Math.ceil(this.#watchLagMonitor.meanRevisionBytes),
        },
        agent: { fault: "", lastConnectionError: "" },
      });
      if (isCurrent) await this.pause(LAG_INTERVAL_MS);
    }
  }
}
