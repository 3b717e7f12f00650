/**
 * Collects the health information that a follower adds to its replies. The leader uses it to distinguish its own faults
 * from those of its followers (leader-fitness.ts).
 *
 * Heartbeats travel on connections that the leader opens. Forwarded writes and reads travel on connections that the
 * follower opens, and a firewall may block only that direction. A follower therefore probes its leader once a second,
 * and reports when the probes go unanswered.
 */
import { votersOf } from "../../raft/configuration.ts";
import { hasMajority } from "../../raft/quorum.ts";
import type { Term } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { PeerRequest } from "../peer-message.ts";
import type { Transport } from "../transport.ts";

const LEADER_PROBE_INTERVAL_MS = 1000;
/** The delay before a failed call to the leader is retried. */
const PROBE_RETRY_DELAY_MS = 200;
/**
 * A follower reports its leader as unreachable when its probes have gone unanswered for this long. This exceeds a
 * probe's timeout, so a single lost probe does not trigger the report.
 */
const LEADER_UNREACHABLE_AFTER_MS = 2000;
const SLOW_WRITE_MS = 500;

/**
 * Tracks the periodic requests by which a follower tests its connection to the leader of `term`. All times are measured
 * with `FollowerDiskAndNetworkCheck.#tickBasedClockMs`.
 */
interface LeaderProbeState {
  readonly term: Term;
  /** When the next test request to the leader is due, or Infinity while one is in flight. */
  nextProbeAtMs: number;
  /** When the oldest unanswered call was sent, or Infinity if there is none. */
  unansweredSinceMs: number;
}

export class FollowerDiskAndNetworkCheck {
  readonly #transport: Pick<Transport, "send">;
  readonly #leaderUnreachableAfterMs: number;
  /** This clock stands still while the process is paused, so that a pause does not make the leader look unresponsive. */
  #tickBasedClockMs = 0;
  #leaderProbeState: LeaderProbeState | null = null;
  #durableIndex = 0;
  #lastDiskProgressAtMs = 0;
  #cannotCallLeader = false;
  #isWritingSlowly = false;

  constructor(transport: Pick<Transport, "send">, electionTimeoutMs: number) {
    this.#transport = transport;
    this.#leaderUnreachableAfterMs = Math.max(LEADER_UNREACHABLE_AFTER_MS, electionTimeoutMs);
  }

  checkDiskAndLeaderConnection(status: RaftStatus, elapsedMs: number, leastFaultDurationMs: number): void {
    const { durableIndex, lastLogIndex } = status;
    this.#tickBasedClockMs += elapsedMs;
    if (durableIndex === lastLogIndex || durableIndex !== this.#durableIndex)
      this.#lastDiskProgressAtMs = this.#tickBasedClockMs;
    this.#durableIndex = durableIndex;
    this.#isWritingSlowly = this.#tickBasedClockMs - this.#lastDiskProgressAtMs >= SLOW_WRITE_MS;
    this.#probeLeaderIfDue(status);
    this.#cannotCallLeader =
      this.#tickBasedClockMs - (this.#leaderProbeState?.unansweredSinceMs ?? Infinity) >=
      Math.max(this.#leaderUnreachableAfterMs, leastFaultDurationMs);
  }

  get isWritingSlowly(): boolean {
    return this.#isWritingSlowly;
  }

  cannotCallLeaderInTerm(term: Term): boolean {
    return this.#cannotCallLeader && term === this.#leaderProbeState?.term;
  }

  #probeLeaderIfDue({ id, leaderId, currentTerm: term, configuration }: RaftStatus): void {
    if (leaderId === null || this.#leaderProbeState?.term !== term) this.#leaderProbeState = null;
    if (leaderId === null || leaderId === id) return;
    const calls = (this.#leaderProbeState ??= {
      term,
      nextProbeAtMs: this.#tickBasedClockMs + LEADER_PROBE_INTERVAL_MS,
      unansweredSinceMs: Infinity,
    });
    if (this.#tickBasedClockMs < calls.nextProbeAtMs) return;
    calls.nextProbeAtMs = Infinity;
    // Test whether this follower can call the leader. ReadIndex is the best probe, because the follower's reads depend
    // on it. But it costs a round of heartbeats, unless this follower and the leader form a majority.
    //
    // If they do not, or if the last probe failed, ask for the leader's versions instead. Every release answers that
    // without using its disk or state machine, so a missing answer means that the leader is unreachable.
    const voters = votersOf(configuration);
    const isCheap =
      calls.unansweredSinceMs === Infinity &&
      voters.length > 0 &&
      hasMajority(voters, new Set([id, leaderId]));
    const request: PeerRequest = isCheap ? { kind: "readIndex", asker: { id, term } } : { kind: "versions" };
    calls.unansweredSinceMs = Math.min(calls.unansweredSinceMs, this.#tickBasedClockMs);
    this.#transport.send(leaderId, request, (reply) => {
      const isAnswered = reply?.kind === "readIndexReply" ? reply.readIndex !== null : reply !== null;
      calls.nextProbeAtMs =
        this.#tickBasedClockMs + (isAnswered ? LEADER_PROBE_INTERVAL_MS : PROBE_RETRY_DELAY_MS);
      if (isAnswered) calls.unansweredSinceMs = Infinity;
    });
  }
}
