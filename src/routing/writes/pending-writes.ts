import { declarePendingWork } from "../../base/process/pending-work.ts";
import { CallMap } from "../../engine/kv/retries/call-map.ts";
import type { RetryIds } from "../../engine/kv/commands/command.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { LeaderRefusal } from "./leader-link.ts";
import type { Proposal } from "../../engine/kv/commands/proposal.ts";

/** The result of a routed write. Except for "done" and "unknown", the write has not taken effect and never will. */
export type WriteOutcome =
  /** The write was applied on this member. */
  | { readonly kind: "done"; readonly result: ApplyResult }
  /** An attempt may have taken effect, or may still do so. */
  | { readonly kind: "unknown" }
  /** The caller lacks the required permissions. */
  | { readonly kind: "denied" }
  /** No leader accepted the write before its deadline. `refusal` is the leader's last refusal, or null if there was none. */
  | { readonly kind: "timedOut"; readonly refusal: LeaderRefusal | null }
  | { readonly kind: "overloaded" }
  /** A quota rejected the write. `error` names the limit. */
  | { readonly kind: "overQuota"; readonly error: string }
  /** A disk is full: the leader's if `isOfLeader` is set, and otherwise this member's. */
  | { readonly kind: "diskFull"; readonly isOfLeader?: true }
  | { readonly kind: "stopping" };

/** The caller of a write: its identity, its deadline and its permission check. */
export interface WriteCaller {
  /** The user and client address to record with the write (engine/kv/history/author.ts). */
  readonly author?: string | undefined;
  readonly deadlineMs: number;
  /** Returns whether the caller has the required permissions in this member's applied state. Called before each attempt. */
  hasPermission(): boolean;
  /** If true, the write is never forwarded, and fails as soon as this member is not the leader. */
  readonly failsIfNotLeader?: boolean;
}

export interface PendingWrite extends Proposal {
  readonly retryIds: RetryIds;
  readonly writer: WriteCaller;
  readonly receivedAtMs: number;
  readonly settle: (outcome: WriteOutcome) => void;
  /** The number of attempts that may have taken effect: those sent and not refused. */
  possiblyAppliedAttempts: number;
  lastRefusal: LeaderRefusal | null;
  isSettled: boolean;
  /** An earlier write with the same ids: a frontend has sent its call to this member twice. */
  earlierDuplicate: PendingWrite | null;
}

/** The writes that this member has received but not yet answered, keyed by their retry ids. */
export class PendingWrites {
  readonly #latestByRetryId = new CallMap<PendingWrite>();
  #count = 0;
  #bytes = 0;
  readonly #onFinished: (ids: RetryIds) => void;

  constructor(onFinished: (ids: RetryIds) => void) {
    this.#onFinished = onFinished;
    declarePendingWork("unanswered writes", () => this.#count);
    declarePendingWork("bytes of unanswered writes", () => this.#bytes);
  }

  get count(): number {
    return this.#count;
  }

  get bytes(): number {
    return this.#bytes;
  }

  add(write: PendingWrite): void {
    const { routerId, routerCall } = write.retryIds;
    write.earlierDuplicate = this.#latestByRetryId.get(routerId, routerCall) ?? null;
    this.#latestByRetryId.set(routerId, routerCall, write);
    this.#count += 1;
    this.#bytes += write.bytes.length;
  }

  /** Answers the callers of a command that this member has applied. */
  resolveApplied({ routerId, routerCall }: RetryIds, result: ApplyResult): void {
    if (this.#count === 0) return;
    let write = this.#latestByRetryId.get(routerId, routerCall) ?? null;
    for (; write !== null; write = write.earlierDuplicate) this.#finish(write, { kind: "done", result });
  }

  /** Fails a write with `outcome`, or with "unknown" if an earlier attempt may have taken effect. */
  failWrite(write: PendingWrite, outcome: WriteOutcome): void {
    this.#finish(write, write.possiblyAppliedAttempts > 0 ? { kind: "unknown" } : outcome);
  }

  *all(): Generator<PendingWrite, void, undefined> {
    for (const newest of this.#latestByRetryId.values()) {
      for (let write: PendingWrite | null = newest; write !== null; write = write.earlierDuplicate) {
        if (!write.isSettled) yield write;
      }
    }
  }

  #finish(write: PendingWrite, outcome: WriteOutcome): void {
    if (write.isSettled) return;
    write.isSettled = true;
    this.#count -= 1;
    this.#bytes -= write.bytes.length;
    const { routerId, routerCall } = write.retryIds;
    let waiting = this.#latestByRetryId.get(routerId, routerCall) ?? null;
    while (waiting?.isSettled === true) waiting = waiting.earlierDuplicate;
    if (waiting === null) this.#latestByRetryId.delete(routerId, routerCall);
    this.#onFinished(write.retryIds);
    write.settle(outcome);
  }
}
