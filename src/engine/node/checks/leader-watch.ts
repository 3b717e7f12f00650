/**
 * Detects that the leader's process has exited, so that an election can start before the election timeout (rule E12).
 *
 * Each follower keeps an idle connection to the leader. The operating system closes it when the leader's process exits,
 * but not when the process is slow or paused. The leader is considered gone in any of these cases:
 *
 * - The connection has just closed, and a new one is refused.
 * - The connection has closed, and the member replies that it is not the leader, so it must have restarted.
 * - A connection is refused, and a heartbeat is overdue. A refusal alone is not enough, because a firewall or a
 *   connection limit can refuse connections to a healthy leader.
 */
import type { MemberId, Term } from "../../raft/entry.ts";
import type { RaftOptions } from "../../raft/options.ts";
import type { NodeContext } from "../node-parts.ts";
import type { DisconnectReason, Transport } from "../transport.ts";

/** The interval between attempts to reopen the idle connection to the leader, while its heartbeats still arrive. */
const RECONNECT_INTERVAL_MS = 1000;

interface WatchedLeader {
  readonly id: MemberId;
  readonly term: Term;
  /** Closes the idle connection that monitors the leader. It is null while no connection is open. */
  closeConnection: (() => void) | null;
  connectedAtTick: number;
  disconnectedAtTick: number;
}

interface CrashDetectorDependencies extends Pick<NodeContext, "raft" | "tickMs" | "wake"> {
  readonly raftOptions: Pick<RaftOptions, "heartbeatTicks">;
  readonly transport: Pick<Transport, "connectToDetectPeerExit" | "send">;
  /** Runs the ticks that the node has skipped while it was idle, and requests a turn. */
  readonly runTicksSkippedWhileIdle: () => void;
}

export class LeaderCrashDetector {
  readonly #dependencies: CrashDetectorDependencies;
  #watchedLeader: WatchedLeader | null = null;
  #nowTick = 0;

  constructor(parts: CrashDetectorDependencies) {
    this.#dependencies = parts;
  }

  tick(): void {
    this.#nowTick += 1;
    const { id, leaderId, currentTerm: term } = this.#dependencies.raft.status();
    if (leaderId === id || this.#watchedLeader?.term !== term) this.stop();
    if (leaderId === null || leaderId === id) return;
    this.#watchedLeader ??= {
      id: leaderId,
      term,
      closeConnection: null,
      connectedAtTick: -Infinity,
      disconnectedAtTick: -Infinity,
    };
    const watched = this.#watchedLeader;
    const isDue =
      (this.#nowTick - watched.connectedAtTick) * this.#dependencies.tickMs >= RECONNECT_INTERVAL_MS;
    if (watched.closeConnection === null && (isDue || this.#isLeaderCrashSuspected(watched)))
      this.#connect(watched);
  }

  stop(): void {
    this.#watchedLeader?.closeConnection?.();
    this.#watchedLeader = null;
  }

  /**
   * Returns whether a refused connection should be taken to mean that the leader has crashed. That is the case if a
   * heartbeat is overdue, or if the previous connection closed within the last few ticks.
   *
   * The suspicion lasts several ticks because the Raft core may have to be told twice. After the first time, a delayed
   * message from the dead leader can make the core follow it again.
   */
  #isLeaderCrashSuspected({ disconnectedAtTick }: WatchedLeader): boolean {
    const { raft, raftOptions } = this.#dependencies;
    const overdueTicks = raftOptions.heartbeatTicks + 2;
    return this.#nowTick - disconnectedAtTick < overdueTicks || raft.leaderSilenceTicks >= overdueTicks;
  }

  #connect(watched: WatchedLeader): void {
    watched.connectedAtTick = this.#nowTick;
    watched.closeConnection = this.#dependencies.transport.connectToDetectPeerExit(watched.id, (end) =>
      this.#onConnectionEnd(watched, end),
    );
  }

  #onConnectionEnd(watched: WatchedLeader, end: DisconnectReason): void {
    this.#dependencies.runTicksSkippedWhileIdle();
    if (this.#watchedLeader !== watched) return;
    watched.closeConnection = null;
    if (end === "refused" && this.#isLeaderCrashSuspected(watched)) this.#reportLeaderGone(watched);
    if (end !== "closed") return;
    watched.disconnectedAtTick = this.#nowTick;
    // Reconnect at most once per tick, to avoid a busy loop if the leader closes every connection immediately.
    if (watched.connectedAtTick < this.#nowTick) this.#connect(watched);
    this.#dependencies.transport.send(watched.id, { kind: "readIndex" }, (reply) => {
      if (reply?.kind === "readIndexReply" && reply.readIndex === null) this.#reportLeaderGone(watched);
    });
  }

  #reportLeaderGone(watched: WatchedLeader): void {
    if (this.#watchedLeader !== watched) return;
    this.#dependencies.raft.handleLeaderGone(watched.id, watched.term);
    this.#dependencies.wake();
  }
}
