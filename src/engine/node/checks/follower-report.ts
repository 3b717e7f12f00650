/**
 * What a follower adds to its replies, so that the leader can tell its own faults from those of its followers (leader-fitness.ts).
 *
 * Heartbeats and their replies use the leader's connections. Forwarded writes and reads use the follower's connections,
 * and a firewall may block only those. So a follower calls its leader once a second, and reports when no call is
 * answered.
 */
import { votersOf } from "../../raft/configuration.ts";
import { hasMajority } from "../../raft/quorum.ts";
import type { Term } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/raft.ts";
import type { PeerRequest } from "../peer-message.ts";
import type { Transport } from "../transport.ts";

const LEADER_PROBE_INTERVAL_MS = 1000;
/** The delay before a failed call to the leader is retried. */
const RETRY_MS = 200;
/** The leader is reported unreachable after this long. It exceeds a call's deadline, so one lost call is not enough. */
const UNREACHABLE_AFTER_MS = 2000;
const SLOW_WRITE_MS = 500;

/**
 * The state of the periodic test requests by which a follower checks that it can reach one term's leader. Times use
 * FollowerReport's tick-based clock.
 */
interface LeaderProbes {
  readonly term: Term;
  /** When the next test request to the leader is due, or Infinity while one is in flight. */
  nextProbeAtMs: number;
  /** When the oldest unanswered call was sent, or Infinity if there is none. */
  unansweredSinceMs: number;
}

export class FollowerReport {
  readonly #transport: Pick<Transport, "send">;
  readonly #leaderUnreachableAfterMs: number;
  /** A clock that advances by ticks, so that a pause of this process is not blamed on the leader. */
  #nowMs = 0;
  #leaderProbes: LeaderProbes | null = null;
  #durableIndex = 0;
  #lastDiskProgressMs = 0;
  #cannotCallLeader = false;
  #isWritingSlowly = false;

  constructor(transport: Pick<Transport, "send">, electionTimeoutMs: number) {
    this.#transport = transport;
    this.#leaderUnreachableAfterMs = Math.max(UNREACHABLE_AFTER_MS, electionTimeoutMs);
  }

  update(status: RaftStatus, elapsedMs: number): void {
    const { durableIndex, lastLogIndex } = status;
    this.#nowMs += elapsedMs;
    if (durableIndex === lastLogIndex || durableIndex !== this.#durableIndex)
      this.#lastDiskProgressMs = this.#nowMs;
    this.#durableIndex = durableIndex;
    this.#isWritingSlowly = this.#nowMs - this.#lastDiskProgressMs >= SLOW_WRITE_MS;
    this.#probeLeaderIfDue(status);
    this.#cannotCallLeader =
      this.#nowMs - (this.#leaderProbes?.unansweredSinceMs ?? Infinity) >= this.#leaderUnreachableAfterMs;
  }

  get isWritingSlowly(): boolean {
    return this.#isWritingSlowly;
  }

  cannotCallLeaderOf(term: Term): boolean {
    return this.#cannotCallLeader && term === this.#leaderProbes?.term;
  }

  #probeLeaderIfDue({ id, leaderId, currentTerm: term, configuration }: RaftStatus): void {
    if (leaderId === null || this.#leaderProbes?.term !== term) this.#leaderProbes = null;
    if (leaderId === null || leaderId === id) return;
    const calls = (this.#leaderProbes ??= {
      term,
      nextProbeAtMs: this.#nowMs + LEADER_PROBE_INTERVAL_MS,
      unansweredSinceMs: Infinity,
    });
    if (this.#nowMs < calls.nextProbeAtMs) return;
    calls.nextProbeAtMs = Infinity;
    // Test the connection with ReadIndex if this follower and the leader form a majority, because the leader can then
    // answer without heartbeats. After a failure, use "versions": every release answers it without waiting for its disk
    // or state machine, so no answer means that the leader is unreachable.
    const voters = votersOf(configuration);
    const isCheap =
      calls.unansweredSinceMs === Infinity &&
      voters.length > 0 &&
      hasMajority(voters, new Set([id, leaderId]));
    const request: PeerRequest = isCheap ? { kind: "readIndex", asker: { id, term } } : { kind: "versions" };
    calls.unansweredSinceMs = Math.min(calls.unansweredSinceMs, this.#nowMs);
    this.#transport.send(leaderId, request, (reply) => {
      const isAnswered = reply?.kind === "readIndexReply" ? reply.readIndex !== null : reply !== null;
      calls.nextProbeAtMs = this.#nowMs + (isAnswered ? LEADER_PROBE_INTERVAL_MS : RETRY_MS);
      if (isAnswered) calls.unansweredSinceMs = Infinity;
    });
  }
}
