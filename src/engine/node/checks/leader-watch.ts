/**
 * Tells the core when the leader's process is evidently gone, so that a crash does not cost an election timeout (rule E12).
 *
 * A follower holds an idle connection to its leader. The system closes it when the process ends, but not when the process
 * is slow or paused. The evidence is one of these:
 *
 *   - The connection has just closed, and a new one is refused.
 *   - The connection has closed, and the server answers that it does not lead. It has restarted.
 *   - A connection is refused, and a heartbeat is overdue. A refusal alone proves nothing: a firewall or a full port may
 *     refuse all followers of every new leader.
 */
import type { MemberId, Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { ConnectionEnd, Transport } from "../transport.ts";

/** How often to retry the idle connection that monitors the leader, as long as the leader's heartbeats still arrive. */
const RETRY_MS = 1000;

interface WatchedLeader {
  readonly id: MemberId;
  readonly term: Term;
  /** Closes the idle connection that monitors the leader. It is null while no connection is open. */
  close: (() => void) | null;
  connectedAtTick: number;
  disconnectedAtTick: number;
}

interface Parts extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "heartbeatTicks">;
  readonly transport: Pick<Transport, "openIdleConnection" | "send">;
  /** Runs the ticks that the node has skipped while it was idle, and requests a turn. */
  readonly catchUp: () => void;
}

export class LeaderWatch {
  readonly #parts: Parts;
  #watchedLeader: WatchedLeader | null = null;
  #nowTick = 0;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  tick(): void {
    this.#nowTick += 1;
    const { id, leaderId, currentTerm: term } = this.#parts.raft.status();
    if (leaderId === id || this.#watchedLeader?.term !== term) this.stop();
    if (leaderId === null || leaderId === id) return;
    this.#watchedLeader ??= {
      id: leaderId,
      term,
      close: null,
      connectedAtTick: -Infinity,
      disconnectedAtTick: -Infinity,
    };
    const watched = this.#watchedLeader;
    const isDue = (this.#nowTick - watched.connectedAtTick) * this.#parts.tickMs >= RETRY_MS;
    if (watched.close === null && (isDue || this.#isLeaderCrashSuspected(watched))) this.#connect(watched);
  }

  stop(): void {
    this.#watchedLeader?.close?.();
    this.#watchedLeader = null;
  }

  /**
   * Returns whether a refused connection would now count as evidence of a leader crash: a heartbeat is overdue, or the
   * monitoring connection closed within the last few ticks. Those ticks are needed because a dead leader's last
   * messages can arrive after the first refusal, and make this member follow it again.
   */
  #isLeaderCrashSuspected({ disconnectedAtTick }: WatchedLeader): boolean {
    const { raft, raftOptions } = this.#parts;
    const overdueTicks = raftOptions.heartbeatTicks + 2;
    return this.#nowTick - disconnectedAtTick < overdueTicks || raft.leaderSilenceTicks >= overdueTicks;
  }

  #connect(watched: WatchedLeader): void {
    watched.connectedAtTick = this.#nowTick;
    watched.close = this.#parts.transport.openIdleConnection(watched.id, (end) =>
      this.#onConnectionEnd(watched, end),
    );
  }

  #onConnectionEnd(watched: WatchedLeader, end: ConnectionEnd): void {
    this.#parts.catchUp();
    if (this.#watchedLeader !== watched) return;
    watched.close = null;
    if (end === "refused" && this.#isLeaderCrashSuspected(watched)) this.#reportLeaderGone(watched);
    if (end !== "closed") return;
    watched.disconnectedAtTick = this.#nowTick;
    // At most one attempt per tick, in case the leader closes every connection at once.
    if (watched.connectedAtTick < this.#nowTick) this.#connect(watched);
    this.#parts.transport.send(watched.id, { kind: "readIndex" }, (reply) => {
      if (reply?.kind === "readIndexReply" && reply.readIndex === null) this.#reportLeaderGone(watched);
    });
  }

  #reportLeaderGone(watched: WatchedLeader): void {
    if (this.#watchedLeader !== watched) return;
    this.#parts.raft.leaderGone(watched.id, watched.term);
    this.#parts.wake();
  }
}
