import { declarePendingWork } from "../../../base/process/pending-work.ts";
import type { IncrementalStateHash } from "../../kv/state/state-hash.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { NodeContext } from "../node-parts.ts";
import type { HashStateRequest, HashStateReply } from "../peer-message.ts";

/** How long `hashAllStateExceptKeys` waits for the requested log index to be applied. */
const MAX_WAIT_FOR_APPLY_MS = 250;

export interface StateHashAtIndex {
  readonly index: LogIndex;
  readonly hash: string;
}

interface HashWaiter {
  index: LogIndex;
  hashInProgress: IncrementalStateHash | null;
  readonly resolve: (hash: StateHashAtIndex | null) => void;
}

interface HashJob {
  readonly request: HashStateRequest;
  hashInProgress: IncrementalStateHash | null;
  hash: string | null;
}

/**
 * Computes a member's state hash for the leader's corruption check (corruption-check.ts), at the log index that the
 * leader names.
 */
export class StateHasher {
  readonly #node: Pick<NodeContext, "machine" | "clock">;
  #job: HashJob | null = null;
  #lastHash: StateHashAtIndex | null = null;
  readonly #waiters = new Set<HashWaiter>();

  constructor(node: Pick<NodeContext, "machine" | "clock">) {
    this.#node = node;
    declarePendingWork("calls that wait for a hash", () => this.#waiters.size);
  }

  /** Starts hashing, or returns the finished hash. It never waits: the leader polls until the hash is ready. */
  handleHashRequest(request: HashStateRequest): HashStateReply {
    const { index, round } = request;
    if (this.#job?.request.index !== index || this.#job.request.round !== round) {
      const { appliedIndex, isApplying } = this.#node.machine;
      // A partly applied entry has already changed the state, so it counts as applied.
      const begunIndex = isApplying ? appliedIndex + 1 : appliedIndex;
      if (index < begunIndex) return { kind: "hashStateReply", hash: "", isPast: true };
      this.#job?.hashInProgress?.release();
      this.#job = { request, hashInProgress: null, hash: null };
      this.onEntryApplied(appliedIndex);
    }
    return { kind: "hashStateReply", hash: this.#job.hash ?? "", isPast: false };
  }

  /**
   * Hashes all state except the keys, once `index` is applied. If the member is already past `index`, or does not reach
   * it in time, the current state is hashed instead. Resolves to null if hashing is cancelled.
   */
  hashAllStateExceptKeys(index: LogIndex): Promise<StateHashAtIndex | null> {
    return new Promise((resolve) => {
      const waiter: HashWaiter = { index, hashInProgress: null, resolve };
      this.#waiters.add(waiter);
      this.#startHashingForWaiters();
      this.#node.clock.setTimer(MAX_WAIT_FOR_APPLY_MS, () => {
        waiter.index = 0;
        this.#startHashingForWaiters();
      });
    });
  }

  /** Starts any hashing that was requested for the entry just applied. */
  onEntryApplied(index: LogIndex): void {
    if (this.#waiters.size > 0) this.#startHashingForWaiters();
    const job = this.#job;
    if (job?.request.index !== index) return;
    job.hashInProgress = this.#node.machine.startHashing();
    this.#scheduleHashStep(job, job.hashInProgress);
  }

  /** Cancels all hashing, before the state is replaced or the node stops. */
  cancel(): void {
    this.#job?.hashInProgress?.release();
    this.#job = null;
    for (const waiter of this.#waiters) this.#settle(waiter, null);
  }

  /**
   * Returns whether a CORRUPT alarm records a majority hash that differs from this process's hash at the same index.
   *
   * It is not enough to check whether the alarm names this member. If corrupt member 3 is replaced, the healthy new
   * member 3 also applies the alarm's log entry, and would consider itself corrupt.
   */
  differsFromMajority(): boolean {
    const last = this.#lastHash;
    const { alarms } = this.#node.machine.clusterInfo;
    return (
      last !== null &&
      alarms.some(({ majority }) => majority?.index === last.index && majority.hash !== last.hash)
    );
  }

  #startHashingForWaiters(): void {
    const { machine, clock } = this.#node;
    const index = machine.appliedIndex;
    for (const waiter of this.#waiters) {
      if (machine.isApplying || waiter.hashInProgress !== null || waiter.index > index) continue;
      const hashing = (waiter.hashInProgress = machine.startHashing(false));
      const step = (): void => {
        if (!this.#waiters.has(waiter)) return;
        const hash = hashing.advanceAndGetHashIfDone();
        if (hash === null) clock.defer(step);
        else this.#settle(waiter, { index, hash });
      };
      clock.defer(step);
    }
  }

  #settle(waiter: HashWaiter, hash: StateHashAtIndex | null): void {
    this.#waiters.delete(waiter);
    waiter.hashInProgress?.release();
    waiter.resolve(hash);
  }

  #scheduleHashStep(job: HashJob, hashing: IncrementalStateHash): void {
    this.#node.clock.defer(() => {
      if (this.#job !== job) return;
      job.hash = hashing.advanceAndGetHashIfDone();
      if (job.hash === null) return this.#scheduleHashStep(job, hashing);
      hashing.release();
      job.hashInProgress = null;
      this.#lastHash = { index: job.request.index, hash: job.hash };
    });
  }
}
