/** Copies new revisions over one connection to a source that is known to continue the standby. */
import { Condition } from "../backup/agent/condition.ts";
import { expectedError, nullIfExpected } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { SourcePosition } from "../net/wire/wire.ts";
import { Backlog } from "./backlog.ts";
import { latestRevision } from "./rpc/calls.ts";
import { changesAfter, type Changes } from "./rpc/changes.ts";
import type { Claim, Connected } from "./claim.ts";
import { leasesOf } from "./leases.ts";
import { isTooLarge, LONG_CALL_MS, MAX_MESSAGE_BYTES, type Link } from "./rpc/link.ts";
import type { FollowParts } from "./parts.ts";
import { memberPositionOf, positionOf } from "./rpc/position.ts";
import { WatchGuard } from "./rpc/watch-guard.ts";
import {
  checksRights,
  copyUsers,
  doubtUsers,
  hasCurrentUsers,
  usersCheckRestMs,
  type Effort,
} from "./users.ts";

const MEASURE_MS = 1000;
/** Between two rounds of steps. Fewer steps cost the standby less. */
const GATHER_MS = 20;

export type Task = (session: Session) => Promise<void>;

export class Session implements Connected {
  readonly parts: FollowParts;
  readonly source: Link;
  readonly claim: Claim;
  readonly #condition: Condition;
  readonly #backlog: Backlog;
  readonly #guard: WatchGuard;
  #received: Revision;
  /** Whether the users are unchecked so far, or there is a sign of a change that the notes may lack. */
  #doubtsUsers = true;
  #lastUsersCopy: Promise<void> = Promise.resolve();

  /** The watch delivers the revisions after `start`. */
  constructor({ parts, source, claim }: Connected, start: Revision = claim.state.revision) {
    this.parts = parts;
    this.source = source;
    this.claim = claim;
    this.#condition = new Condition(parts.clock);
    this.#backlog = new Backlog(parts);
    this.#guard = new WatchGuard(parts.clock, parts.source.budget.allowance.backlogBytes);
    this.#received = start;
  }

  /**
   * Only the watch runs beside `prepare`, which brings the standby to `start` at least. Then all tasks run until one ends, and this settles as that
   * one does. Afterwards the link is closed, and no task takes another step.
   */
  async run(prepare: Task, ...others: readonly Task[]): Promise<void> {
    await using _ = this.#backlog;
    const prepared = prepare(this);
    const later = [() => this.#apply(), () => this.#measureLag(), ...others];
    // A snapshot that is under way is finished even without the watch, so that it has not been asked for in vain.
    const watching = [this.#read(), this.#guardWatch()].map((task) => task.finally(() => prepared));
    const tasks = [...watching, ...later.map((task) => prepared.then(() => task(this)))];
    try {
      await Promise.race(tasks);
    } catch (error) {
      this.#doubtsUsers ||= expectedError(error).code === "permissionDenied";
      this.claim.note({ agent: { sessionFault: expectedError(error).message } });
      throw error;
    } finally {
      this.#condition.end();
      this.source[Symbol.dispose]();
      await Promise.all(tasks.map((task) => task.catch(nullIfExpected)));
      await this.#drain().catch(nullIfExpected);
    }
  }

  /** The last revision that the watch has delivered. The standby may not have it yet. */
  get received(): Revision {
    return this.#received;
  }

  /** Rejects with RaftKvError when the session ends. */
  async pause(ms: number): Promise<void> {
    await this.#until(() => false, ms);
  }

  /** Resolves to whether the standby has got the revision in time. Rejects as `pause`. */
  reaches(revision: Revision, timeoutMs?: number): Promise<boolean> {
    return this.#until(() => this.claim.state.revision >= revision, timeoutMs);
  }

  /** Resolves to the latest revision of the source. */
  async sourceRevision(): Promise<Revision> {
    const revision = await latestRevision(this.source);
    this.claim.saw(revision);
    return revision;
  }

  /** Calls `copyUsers` after the calls before, so that an older snapshot never ends the wait for a newer change. */
  copyUsers(effort: Effort): Promise<void> {
    this.#lastUsersCopy = this.#lastUsersCopy.then(() => copyUsers(this, effort));
    return this.#lastUsersCopy;
  }

  /** Gives the standby those of the revisions that it lacks. The caller has checked the users (Y7). */
  async copy(batch: readonly Changes[]): Promise<void> {
    const { claim } = this;
    const lacking = batch.filter(({ revision }) => revision > claim.state.revision);
    if (lacking.length === 0) return;
    if (claim.state.loads === 0 || lacking[0]?.revision !== claim.state.revision + 1)
      throw this.source.failure(`revision ${claim.state.revision + 1} has not arrived`);
    const versions = lacking.flatMap(({ items }) => items);
    // The revisions must not be lost with a source that has just failed.
    const leases = (await leasesOf(this.source, versions).catch(nullIfExpected)) ?? [];
    await claim.step(await claim.stage([...leases, ...versions]));
    this.#condition.changed();
  }

  async #until(holds: () => boolean, timeoutMs?: number): Promise<boolean> {
    const isTrue = await this.#condition.until(holds, timeoutMs);
    if (this.#condition.hasEnded()) throw this.source.failure("the connection has ended");
    return isTrue;
  }

  async #read(): Promise<void> {
    try {
      for await (const changes of changesAfter(this.source, this.#received, false)) {
        this.claim.saw(changes.revision);
        if (changes.revision !== this.#received + 1)
          throw this.source.failure(`its watch went from revision ${this.#received} to ${changes.revision}`);
        this.#received = changes.revision;
        await this.#backlog.add(changes);
        this.#condition.changed();
        const fault = this.#guard.delivered(changes);
        if (fault !== null) throw this.source.failure(fault);
      }
    } catch (error) {
      // The next session then finds the standby far behind.
      if (isTooLarge(error))
        this.claim.note({ progress: { revisionBytes: (this.#guard.revisionBytes = MAX_MESSAGE_BYTES) } });
      throw error;
    }
  }

  /** Its calls may have to wait behind the chunks of a snapshot. */
  #guardWatch(): Promise<void> {
    return this.#guard.run(
      () => memberPositionOf(this.source, LONG_CALL_MS),
      (ms) => this.pause(ms),
    );
  }

  async #apply(): Promise<void> {
    const { clock } = this.parts;
    this.#doubtsUsers = false;
    for (;;) {
      await this.#until(() => this.#backlog.steps > 0);
      const startMs = clock.nowMs();
      const steps = this.#backlog.cut();
      this.#doubtsUsers = !(await hasCurrentUsers(this));
      if (this.#doubtsUsers) await this.copyUsers("quick");
      this.#doubtsUsers = false;
      for (let step = 0; step < steps; step++) await this.copy(this.#backlog.take());
      await this.pause(Math.max(GATHER_MS, startMs + usersCheckRestMs(this) - clock.nowMs()));
    }
  }

  /**
   * The backlog may have the last copy of the source's last revisions, but the source can no longer be asked about its users. They count as
   * unchanged without a sign of a change: otherwise each source that fails under load would leave a standby that serves only root.
   */
  async #drain(): Promise<void> {
    const { claim } = this;
    if (this.#backlog.steps === 0 || this.#received <= claim.state.revision) return;
    if (this.#doubtsUsers || claim.notes.users.isAwaited) {
      if (!(await checksRights(claim.standby))) return;
      // An agent of release 0.5 ends the wait only after a snapshot.
      doubtUsers(this);
      // In a step of its own, because members serve the revisions of a step before they have its notes.
      await claim.save({ users: { isAwaited: true } });
    }
    while (this.#backlog.steps > 0) await this.copy(this.#backlog.take());
  }

  /** Its reads also end the session at a member that has lost its leader. */
  async #measureLag(): Promise<void> {
    const { claim, source } = this;
    const seen: { readonly currentMs: number; readonly position: SourcePosition }[] = [];
    for (;;) {
      const [timeMs, own] = [claim.timeMs, claim.state.revision];
      const now = await positionOf(source);
      if (now.revision < own) throw source.failure("its revision has gone back");
      claim.saw(now.revision);
      seen.push({ currentMs: timeMs, position: now });
      const isCurrent = await this.reaches(now.revision, MEASURE_MS);
      const count = seen.findLastIndex(({ position }) => position.revision <= claim.state.revision) + 1;
      claim.note({ progress: { ...seen.splice(0, count).at(-1) } });
      if (isCurrent) this.parts.source.budget.caughtUp();
      await claim.save({
        progress: {
          lagMs: Math.max(0, claim.timeMs - claim.notes.progress.currentMs),
          surplusEntries: now.index - now.revision,
          revisionBytes: Math.ceil(this.#guard.revisionBytes),
        },
        agent: { fault: "", sessionFault: "" },
      });
      if (isCurrent) await this.pause(MEASURE_MS);
    }
  }
}
