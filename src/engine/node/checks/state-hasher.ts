import type { StateHash } from "../../kv/state/state-hash.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { NodeContext } from "../node-parts.ts";
import type { HashState, HashStateReply } from "../peer-message.ts";

interface Job {
  readonly request: HashState;
  hashing: StateHash | null;
  hash: string | null;
}

/** Every member's side of corruption-check.ts: hashes the state when it reaches the index that the leader names. */
export class StateHasher {
  readonly #node: Pick<NodeContext, "machine" | "clock">;
  #job: Job | null = null;
  #last: { readonly index: LogIndex; readonly hash: string } | null = null;

  constructor(node: Pick<NodeContext, "machine" | "clock">) {
    this.#node = node;
  }

  /** Answers at once. The leader repeats its request while the hash is pending. */
  handle(request: HashState): HashStateReply {
    const { index, round } = request;
    if (this.#job?.request.index !== index || this.#job.request.round !== round) {
      const { appliedIndex, isApplying } = this.#node.machine;
      // An entry that takes several steps changes the state from its first one on.
      const begunIndex = isApplying ? appliedIndex + 1 : appliedIndex;
      if (index < begunIndex) return { kind: "hashStateReply", hash: "", isPast: true };
      this.cancel();
      this.#job = { request, hashing: null, hash: null };
      this.applied(appliedIndex);
    }
    return { kind: "hashStateReply", hash: this.#job.hash ?? "", isPast: false };
  }

  /** Called after each entry. */
  applied(index: LogIndex): void {
    const job = this.#job;
    if (job?.request.index !== index) return;
    job.hashing = this.#node.machine.hash();
    this.#continue(job, job.hashing);
  }

  /** Called before the state is replaced, and when the node stops. */
  cancel(): void {
    this.#job?.hashing?.release();
    this.#job = null;
  }

  /**
   * Returns whether, according to an alarm, the majority had another hash than this process at the same index. The
   * member that the alarm names does not matter: its replacement has the same id, and applies the same alarm.
   */
  isProvenWrong(): boolean {
    const last = this.#last;
    const { alarms } = this.#node.machine.clusterInfo;
    return (
      last !== null &&
      alarms.some(({ majority }) => majority?.index === last.index && majority.hash !== last.hash)
    );
  }

  #continue(job: Job, hashing: StateHash): void {
    this.#node.clock.defer(() => {
      if (this.#job !== job) return;
      job.hash = hashing.step();
      if (job.hash === null) return this.#continue(job, hashing);
      hashing.release();
      job.hashing = null;
      this.#last = { index: job.request.index, hash: job.hash };
    });
  }
}
