/**
 * A leader answers a ReadIndex request only if it still leads (L1). It knows that when a majority has replied to messages
 * that it sent after the request arrived. Replies to earlier messages do not count, however late they come: a later leader
 * may have been elected and may have committed writes since (L3). A follower that asks in the leader's term counts as one that has
 * replied (L6).
 */
import type { PeerReply, PeerRequest } from "../../../engine/node/peer-message.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import type { RaftStatus } from "../../../engine/raft/raft.ts";
import type { Asker } from "../../../engine/raft/reads.ts";
import { check } from "../violation.ts";

export class ReadConfirmations {
  /** How many requests all servers together have sent. */
  #sent = 0;
  /** For each server, which others have replied to it, and the place of the latest request that they replied to. */
  readonly #replied = new Map<MemberId, Map<MemberId, number>>();

  /** How many requests all servers together have sent so far. */
  get sent(): number {
    return this.#sent;
  }

  /** Server `id` sends a request. Returns the function to call with the reply. */
  sending(id: MemberId, to: MemberId, request: PeerRequest): (reply: PeerReply | null) => void {
    this.#sent += 1;
    const place = this.#sent;
    return (reply) => {
      if (request.kind !== "appendEntries" || reply?.kind !== "appendEntriesReply") return;
      if (reply.term !== request.term) return;
      const replied = this.#replied.get(id) ?? new Map<MemberId, number>();
      if (replied.size === 0) this.#replied.set(id, replied);
      replied.set(to, Math.max(place, replied.get(to) ?? 0));
    };
  }

  /**
   * A server answers a ReadIndex request. `sentBefore` is `sent` when the request arrived. `hasLed`: the server led then, or
   * leads now.
   */
  confirming(
    { id, configuration, currentTerm }: RaftStatus,
    sentBefore: number,
    hasLed: boolean,
    asker?: Asker,
  ): void {
    check("Linearizable reads", hasLed, () => `server ${id} confirms a read index and does not lead`);
    const voters = votersOf(configuration);
    const replied = [...(this.#replied.get(id) ?? [])].filter(([, place]) => place > sentBefore);
    const confirmers = new Set([id, ...replied.map(([to]) => to)]);
    if (asker?.term === currentTerm) confirmers.add(asker.id);
    check("Linearizable reads", hasMajority(voters, confirmers), () => {
      return `server ${id} confirms a read index, but no majority of ${voters.join(" ")} has replied to messages that it sent after the request`;
    });
  }
}
