import { assert, requireDefined } from "../../../src/base/assert.ts";
import type { ReadyBatch, OutgoingRequest, RpcId } from "../../../src/engine/raft/batch.ts";
import type { MemberId, Term } from "../../../src/engine/raft/entry.ts";
import type { Reply, Request } from "../../../src/engine/raft/message.ts";
import { ManualServer } from "../../../src/sim/scenario/manual-server.ts";
import { accepted, installReply, voteReply } from "./raft-values.ts";

/** A single core whose peers are played by the test. */
export class TestServer extends ManualServer {
  readonly batches: ReadyBatch[] = [];

  /** The terms of the log entries, as in the figures of the paper. */
  get terms(): readonly Term[] {
    return this.log.map(({ term }) => term);
  }

  protected override processBatch(batch: ReadyBatch): void {
    this.batches.push(batch);
    super.processBatch(batch);
  }

  ask(request: Request): RpcId {
    return this.runTurn((raft) => this.passIncomingRequestToCore(raft, request));
  }

  /** Sends a request, makes all writes durable, and returns the reply. */
  answerTo(request: Request): Reply {
    const rpc = this.ask(request);
    this.persist();
    return requireDefined(this.sentReplies.get(rpc), "an answer when all is durable");
  }

  receive(from: MemberId, request: Request, reply: Reply): void {
    this.runTurn((raft) => raft.handleReply(from, request, reply));
  }

  /** Elects this server with the votes of all others, and persists its no-op. Its first requests stay in the outbox. */
  elect(): this {
    for (let ticks = 0; this.status.role === "follower" && ticks < 100; ticks += 1) this.tick();
    for (const round of ["pre-vote", "vote"]) {
      for (const { to, request } of this.drainOutbox()) {
        assert(request.kind === "requestVote", `a ${request.kind} in the ${round}`);
        if (this.status.role !== "leader") this.receive(to, request, voteReply(request.term, true));
      }
      this.persist();
    }
    assert(this.status.role === "leader", "a server with all votes leads");
    return this;
  }

  /** Elects this server and replicates its whole log to every follower. */
  lead(): this {
    this.elect();
    this.acceptAll();
    return this;
  }

  /**
   * Lets `followers`, by default all, accept every request until no more are sent. Requests to other followers are
   * lost. Returns all these requests.
   */
  acceptAll(...followers: readonly MemberId[]): readonly OutgoingRequest[] {
    const all: OutgoingRequest[] = [];
    while (this.outbox.length > 0) {
      const sent = this.drainOutbox();
      all.push(...sent);
      for (const { to, request } of sent) {
        if (followers.length > 0 && !followers.includes(to)) this.reportRequestLost(to, request);
        else if (request.kind === "appendEntries") this.receive(to, request, accepted(request.term));
        else if (request.kind === "installSnapshot")
          this.receive(to, request, installReply(request.term, true));
      }
    }
    return all;
  }
}
