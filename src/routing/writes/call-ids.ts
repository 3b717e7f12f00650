/**
 * The ids that a router (a member or a frontend) attaches to a write, so that the write takes effect only once even if
 * it is resent. See rule C1 in RULES.md, and engine/kv/retries/sessions.ts.
 *
 * Example: router 7 has sent calls 1 to 4, and only call 3 is unanswered. Its next write carries "7/5/3": this is call
 * 5, and no call below 3 will be resent. The state machine can then forget the results of calls 1 and 2.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { SequentialIdMap } from "../../base/sequence-map.ts";
import type { RetryIds } from "../../engine/kv/commands/command.ts";
import { validateFrontendRetryIds } from "../../engine/kv/commands/write-ids.ts";

/** The metadata key under which a forwarded write carries its retry ids. */
export const FORWARDED_RETRY_IDS_HEADER = "raftkv-call";
/** With this metadata, a frontend that cannot reach the leader asks a follower to forward a write of KeyValueStore. */
export const RELAY_HEADER = "raftkv-relay";

/** Numbers the writes of one process. */
export class RetryIdAllocator {
  readonly #routerId: number;
  #lastCallNumber = 0;
  #oldestPendingCallNumber = 1;
  readonly #pendingCallNumbers = new SequentialIdMap<true>();

  /** `routerId` is unique among all processes, past ones included, and never 0. */
  constructor(routerId: number) {
    this.#routerId = routerId;
    declarePendingWork("unfinished call numbers", () => this.#pendingCallNumbers.size);
  }

  next(): RetryIds {
    this.#lastCallNumber += 1;
    this.#pendingCallNumbers.set(this.#lastCallNumber, true);
    return {
      routerId: this.#routerId,
      routerCall: this.#lastCallNumber,
      pending: this.#oldestPendingCallNumber,
    };
  }

  /** Records that the call will not be sent again. Ignores calls of other processes. */
  markFinished({ routerId, routerCall }: RetryIds): void {
    if (routerId !== this.#routerId) return;
    this.#pendingCallNumbers.delete(routerCall);
    while (
      this.#oldestPendingCallNumber <= this.#lastCallNumber &&
      this.#pendingCallNumbers.get(this.#oldestPendingCallNumber) !== true
    )
      this.#oldestPendingCallNumber += 1;
  }
}

/** Formats a write's retry ids as the value of the FORWARDED_RETRY_IDS_HEADER metadata. */
export function formatCallIds({ routerId, routerCall, pending }: RetryIds): string {
  return `${routerId}/${routerCall}/${pending}`;
}

/** Reads the value of FORWARDED_RETRY_IDS_HEADER. Throws RaftKvError "invalidArgument". */
export function parseCallIds(value: string): RetryIds | null {
  const [routerId = 0, routerCall = 0, routerPending = 0] = value.split("/").map(Number);
  return validateFrontendRetryIds({ routerId, routerCall, routerPending });
}
