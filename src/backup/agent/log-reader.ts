/**
 * Reads the log of one cluster into the queue, from one member at a time: a follower, if one keeps up. A member that is cut off or
 * behind says so, and one that does not answer is overtaken by a call to the next one. Either takes less than half a second.
 */
import { defined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { entriesFromWire, type LogReply } from "../../net/wire/backup-wire.ts";
import type { LogQueue } from "./log-queue.ts";
import type { Source, Sources } from "./sources.ts";
import type { Trouble } from "./trouble.ts";
import type { Waits } from "./waits.ts";

/** How long a member waits for an entry, and when the next member is asked as well. */
const WAIT_MS = 200;
const OVERTAKE_MS = 400;
const CALL_TIMEOUT_MS = 30_000;
/** Between calls. Larger batches cost the member less. */
const POLL_MS = 50;
/** How long a leader, or a source that has failed, is not chosen over a working one. */
const AVOID_MS = 5000;
/** An election is no trouble, and a member that restarts may bring back an entry that the others lack. */
const PATIENCE_MS = 3000;
/** For so long no member of the cluster must have served, before another cluster at its addresses counts. */
const REPLACED_MS = 500;

export class LogReader {
  /** The source that has served last. */
  source: Source | null = null;
  isAtLeader = false;
  /** When the last call began whose answer had every acknowledged write. */
  caughtUpMs = -Infinity;
  /** When a source has last served; at first, the start. */
  servedMs: number;
  /** The cluster that now runs at the agent's addresses in place of this one. */
  successor: string | null = null;
  /** A member that is up to date has a shorter log than the archive. */
  isAhead = false;
  readonly #waits: Waits;
  readonly #sources: Sources;
  readonly #queue: LogQueue;
  readonly #clusterId: string;
  readonly #trouble: Trouble;
  readonly #inFlight = new Set<Source>();
  readonly #avoidedMs = new WeakMap<Source, number>();
  /** Those that no longer have the next entry. */
  readonly #lacking = new Set<Source>();
  #lastError: unknown = null;

  constructor(waits: Waits, sources: Sources, queue: LogQueue, clusterId: string, trouble: Trouble) {
    this.#waits = waits;
    this.#sources = sources;
    this.#queue = queue;
    this.#clusterId = clusterId;
    this.#trouble = trouble;
    this.servedMs = waits.clock.nowMs();
  }

  /** Whether no member has the next entry any more. */
  get hasLostTrack(): boolean {
    if (this.#lacking.size === 0) return false;
    const isLate = this.#waits.clock.nowMs() > this.servedMs + PATIENCE_MS;
    return isLate || this.#sources.all.every((source) => this.#lacking.has(source));
  }

  /** Continues at another entry. With 0, it only keeps `source` up to date. The queue must be empty. */
  continueAt(index: LogIndex): void {
    this.#queue.nextIndex = index;
    this.#lacking.clear();
  }

  /** Reads until the waits end. */
  async run(): Promise<void> {
    const waits = this.#waits;
    let source = this.#after(null);
    while (!waits.hasEnded()) {
      const { reply } = await this.#overtakable(source);
      const nowMs = waits.clock.nowMs();
      const hasMore =
        reply !== null && reply.entries.length > 0 && reply.appliedIndex >= this.#queue.nextIndex;
      const isGood = reply !== null && (reply.isCurrent || hasMore);
      if (isGood) this.#trouble.succeeded();
      else if (nowMs > this.servedMs + PATIENCE_MS && this.#lacking.size === 0)
        this.#trouble.failed(this.#lastError ?? new RaftKvError("unavailable", "no member answers"));
      if (!isGood || reply.isLeader) this.#avoidedMs.set(source, nowMs);
      if (!isGood) source = this.#after(source);
      else if (reply.isLeader || !this.#sources.all.includes(source)) source = this.#betterThan(source);
      waits.changed();
      if (!hasMore) await waits.pause(isGood && this.#queue.nextIndex === 0 ? WAIT_MS : POLL_MS);
    }
  }

  /** Resolves without a reply if the source has not served in time. Its answer still counts when it comes. */
  async #overtakable(source: Source): Promise<{ readonly reply: LogReply | null }> {
    const outcome: { reply: LogReply | null } = { reply: null };
    if (this.#inFlight.has(source)) return outcome;
    this.#inFlight.add(source);
    void this.#read(source).then((reply) => {
      outcome.reply = reply;
      this.#inFlight.delete(source);
      this.#waits.changed();
      return reply;
    });
    await this.#waits.until(() => !this.#inFlight.has(source), OVERTAKE_MS);
    return outcome;
  }

  /** Resolves to null if the source cannot serve. */
  async #read(source: Source): Promise<LogReply | null> {
    const queue = this.#queue;
    const from = queue.hasRoom && !this.isAhead ? queue.nextIndex : 0;
    const askedMs = this.#waits.clock.nowMs();
    const request = { clusterId: this.#clusterId, from, waitMs: WAIT_MS };
    try {
      const reply = await source.call("ReadLog", request, CALL_TIMEOUT_MS);
      if (reply.clusterId !== this.#clusterId) {
        if (
          source.isGiven &&
          reply.isCurrent &&
          askedMs > this.servedMs + REPLACED_MS &&
          this.#haveOthersFailed(source)
        )
          this.successor = reply.clusterId;
        throw new RaftKvError("unavailable", `a member belongs to cluster ${reply.clusterId}`);
      }
      if (reply.isGone) {
        if (from === queue.nextIndex) this.#lacking.add(source);
        this.source ??= source;
        return null;
      }
      this.#accept(source, reply, from, askedMs);
      return reply;
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      this.#lastError = error;
      return null;
    }
  }

  #accept(source: Source, reply: LogReply, from: LogIndex, askedMs: number): void {
    const queue = this.#queue;
    const entries = entriesFromWire(from, reply.entries);
    if (entries.length === 0 && !reply.isCurrent)
      throw new RaftKvError("unavailable", "the cluster has no leader");
    if (reply.isCurrent && reply.appliedIndex < from - 1) this.isAhead = true;
    this.source = source;
    this.isAtLeader = reply.isLeader;
    this.servedMs = this.#waits.clock.nowMs();
    if (from === 0 || from !== queue.nextIndex || this.isAhead) return;
    this.#lacking.clear();
    if (reply.isCurrent && from + entries.length > reply.appliedIndex) this.caughtUpMs = askedMs;
    if (entries.length > 0) queue.add({ entries, revision: reply.revision, timeMs: reply.timeMs });
  }

  #haveOthersFailed(source: Source): boolean {
    return this.#sources.all.every(
      (other) => other === source || (this.#avoidedMs.get(other) ?? -Infinity) > this.servedMs,
    );
  }

  #after(source: Source | null): Source {
    const { all } = this.#sources;
    return defined(all[(all.findIndex((each) => each === source) + 1) % all.length], "there is a source");
  }

  #betterThan(source: Source): Source {
    const { all } = this.#sources;
    const sinceMs = this.#waits.clock.nowMs() - AVOID_MS;
    const better = all.find((other) => (this.#avoidedMs.get(other) ?? -Infinity) < sinceMs);
    return better ?? (all.includes(source) ? source : this.#after(null));
  }
}
