import { declarePendingWork } from "../../base/process/pending-work.ts";
import { RaftKvError } from "../../base/errors.ts";
import { remove } from "../../base/remove.ts";
import type { RpcId } from "../raft/batch.ts";
import type { Reply } from "../raft/message.ts";
import type { PeerReply } from "./peer-message.ts";

interface PendingRpc {
  readonly rpcId: RpcId;
  readonly resolve: (reply: Reply) => void;
}

/** Requests for which the core has no reply yet. Most of them wait for an fsync. */
export class PendingIncomingRpcs {
  readonly #pending: PendingRpc[] = [];
  readonly #maxCount: number;
  #nextRpcId: RpcId = 1;

  constructor(maxCount: number) {
    this.#maxCount = maxCount;
    declarePendingWork("unanswered messages of peers", () => this.#pending.length);
  }

  /** Allocates a request id and calls `feed`, which passes the request to the Raft core. Resolves to the core's reply. */
  submitToRaft(feed: (rpc: RpcId) => void): Promise<Reply> {
    return new Promise((resolve) => {
      const rpc = this.#nextRpcId;
      this.#nextRpcId += 1;
      this.#pending.push({ rpcId: rpc, resolve });
      feed(rpc);
    });
  }

  /**
   * Like `submitToRaft`, but rejects with RaftKvError "overloaded" when too many requests are pending. It must not be
   * used for InstallSnapshot, whose reply is not a PeerReply.
   */
  submitUnlessOverloaded(feed: (rpc: RpcId) => void): Promise<Reply & PeerReply> {
    if (this.#pending.length < this.#maxCount) return this.submitToRaft(feed) as Promise<Reply & PeerReply>;
    return Promise.reject(new RaftKvError("overloaded", "too many requests wait for this server's disk"));
  }

  answer(rpc: RpcId, reply: Reply): void {
    const pending = this.#pending.find((each) => each.rpcId === rpc);
    if (pending === undefined) return;
    remove(this.#pending, pending);
    pending.resolve(reply);
  }
}
