/** Copies new revisions over one connection to a source that is known to continue the standby. */
import { Condition } from "../backup/agent/condition.ts";
import { nullIfExpected } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { latestRevision, STATUS_CALL } from "./calls.ts";
import { changesAfter, type Changes } from "./changes.ts";
import type { Claim } from "./claim.ts";
import { isTooLarge, type Link } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import { leasesOf } from "./leases.ts";

const MEASURE_MS = 1000;
/** Between two steps that are not full. Fewer steps cost the standby less. */
const GATHER_MS = 20;
const QUEUED_STEPS = 4;

export class Session {
  readonly parts: FollowParts;
  readonly source: Link;
  readonly claim: Claim;
  readonly #condition: Condition;
  readonly #queue: (Changes & { readonly bytes: number })[] = [];
  #queuedBytes = 0;

  constructor(parts: FollowParts, source: Link, claim: Claim) {
    this.parts = parts;
    this.source = source;
    this.claim = claim;
    this.#condition = new Condition(parts.clock);
  }

  /** Runs until a task ends, and settles as that one does. Then the link is closed, and no task takes another step. */
  async run(...others: readonly ((session: Session) => Promise<void>)[]): Promise<void> {
    const tasks = [this.#read(), this.#apply(), this.#measureLag(), ...others.map((task) => task(this))];
    try {
      await Promise.race(tasks);
    } finally {
      this.#condition.end();
      this.source[Symbol.dispose]();
      await Promise.all(tasks.map((task) => task.catch(nullIfExpected)));
      await this.#drain().catch(nullIfExpected);
    }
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
    const own = this.claim.state.revision;
    const revision = await latestRevision(this.source);
    if (revision < own) throw this.source.failure("its revision has gone back");
    this.#saw(revision);
    return revision;
  }

  #saw(sourceRevision: Revision): void {
    if (sourceRevision > this.claim.notes.sourceRevision) this.claim.note({ sourceRevision, sealedMs: 0 });
  }

  async #until(holds: () => boolean, timeoutMs?: number): Promise<boolean> {
    const isTrue = await this.#condition.until(holds, timeoutMs);
    if (this.#condition.hasEnded()) throw this.source.failure("the connection has ended");
    return isTrue;
  }

  async #read(): Promise<void> {
    const hasRoom = (): boolean => this.#queuedBytes < QUEUED_STEPS * this.parts.stepBytes;
    let last = this.claim.state.revision;
    for (const inFragments of [false, true]) {
      try {
        for await (const { revision, items } of changesAfter(this.source, last, inFragments)) {
          this.#saw(revision);
          if (revision !== last + 1)
            throw this.source.failure(`its watch went from revision ${last} to ${revision}`);
          last = revision;
          const bytes = items.reduce((sum, { length }) => sum + length, 0);
          this.#queuedBytes += bytes;
          if (this.#queue.push({ revision, items, bytes }) === 1) this.#condition.changed();
          if (!hasRoom()) await this.#until(hasRoom);
        }
      } catch (error) {
        if (inFragments || !isTooLarge(error)) throw error;
      }
    }
  }

  async #apply(): Promise<void> {
    const { claim, parts } = this;
    for (;;) {
      await this.#until(() => this.#queue.length > 0);
      let [count, bytes] = [0, 0];
      for (const next of this.#queue) {
        if (count > 0 && bytes + next.bytes > parts.stepBytes) break;
        [count, bytes] = [count + 1, bytes + next.bytes];
      }
      const versions = this.#queue.splice(0, count).flatMap(({ items }) => items);
      // The revisions must not be lost with a source that has just failed.
      const leases = (await leasesOf(this.source, versions).catch(nullIfExpected)) ?? [];
      await claim.step(await claim.stage([...leases, ...versions]));
      this.#queuedBytes -= bytes;
      this.#condition.changed();
      if (this.#queuedBytes < parts.stepBytes) await this.pause(GATHER_MS);
    }
  }

  /** The queue may have the last copy of the source's last revisions. */
  async #drain(): Promise<void> {
    const versions = this.#queue.splice(0).flatMap(({ items }) => items);
    if (versions.length > 0) await this.claim.step(await this.claim.stage(versions));
  }

  /** Its reads also end the session at a member that has lost its leader. */
  async #measureLag(): Promise<void> {
    const { claim } = this;
    const seen: { readonly timeMs: number; readonly revision: Revision }[] = [];
    for (;;) {
      const { raftIndex } = await this.source.call(STATUS_CALL, {});
      const [timeMs, revision] = [claim.timeMs, await this.sourceRevision()];
      seen.push({ timeMs, revision });
      claim.note({ surplusEntries: Number(raftIndex) - revision });
      const isCurrent = await this.reaches(revision, MEASURE_MS);
      const reached = seen.splice(0, seen.findLastIndex((each) => each.revision <= claim.state.revision) + 1);
      const currentMs = reached.at(-1)?.timeMs ?? claim.notes.currentMs;
      await claim.save({ currentMs, lagMs: Math.max(0, claim.timeMs - currentMs), fault: "" });
      if (isCurrent) await this.pause(MEASURE_MS);
    }
  }
}
