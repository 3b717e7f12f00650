import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";

/** The calls that wait at this member for a lock or an election. They must leave their queues before the member stops. */
export class WaitingLockCalls {
  readonly #outcomesByCall = new Map<AbortController, Promise<unknown>>();
  #isStopping = false;

  constructor() {
    declarePendingWork("calls that wait for a lock", () => this.#outcomesByCall.size);
  }

  /** Runs a call, which must end soon after `ended` is aborted. Rejects with GrpcError if the member is stopping. */
  async run<T>(ended: AbortController, serve: () => Promise<T>): Promise<T> {
    if (this.#isStopping) throw etcdError("server stopped");
    const outcome = serve();
    this.#outcomesByCall.set(ended, outcome);
    return outcome.finally(() => this.#outcomesByCall.delete(ended));
  }

  /** Fails all calls, also later ones. Resolves when they have removed their keys, which needs a leader. */
  async endAll(): Promise<void> {
    this.#isStopping = true;
    for (const ended of this.#outcomesByCall.keys()) ended.abort(etcdError("server stopped"));
    await Promise.allSettled(this.#outcomesByCall.values());
  }
}
