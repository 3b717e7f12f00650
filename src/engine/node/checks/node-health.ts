/** What a node reports about itself in statuses, health checks and metrics. */
import type { NodeContext } from "../node-parts.ts";
import type { Proposer } from "../proposer.ts";
import type { MemberId } from "../../raft/entry.ts";

/**
 * The cause of a stall: "disk" if a write to this server's disk hangs, or "commit" if this leader cannot get an entry
 * committed.
 */
export type StallCause = "disk" | "commit";

export class NodeHealth {
  /** The last time at which this member was the leader or heard from one. Null if neither has happened yet. */
  leaderLastSeenAtMs: number | null = null;
  readonly #context: NodeContext;
  readonly #proposer: Proposer;

  constructor(context: NodeContext, proposer: Proposer) {
    this.#context = context;
    this.#proposer = proposer;
  }

  tick(): void {
    const { raft, clock, tickMs, raftOptions } = this.#context;
    if (raft.leaderId === null) return;
    this.leaderLastSeenAtMs =
      clock.nowMs() - (raft.leaderId === raftOptions.id ? 0 : raft.leaderSilenceTicks * tickMs);
  }

  /**
   * On a leader, the time since each follower's last reply, or since the election if it has not replied. The time is
   * Infinity for a newly added member that has not replied. On other members the map is empty.
   */
  get silenceByFollower(): ReadonlyMap<
    MemberId,
    { readonly silentMs: number; readonly hasReplied: boolean }
  > {
    const { raft, tickMs } = this.#context;
    return new Map(
      raft
        .silenceByFollower()
        .map(({ id, silentTicks, hasReplied }) => [id, { silentMs: silentTicks * tickMs, hasReplied }]),
    );
  }

  /** The round trips to the members that answer this one. */
  get roundTrips(): readonly { readonly id: MemberId; readonly timeUs: number }[] {
    const { raft, transport } = this.#context;
    return raft.status().configuration.flatMap(({ id }) => {
      const link = transport.linkTo?.(id) ?? null;
      return link === null ? [] : { id, timeUs: Math.round(1000 * link.roundTripMs) };
    });
  }

  get stallCause(): StallCause | null {
    if (this.#context.raft.status().diskStalled) return "disk";
    return this.#proposer.pendingWriteStats.hasTimedOutProposals ? "commit" : null;
  }

  /** The number of damaged values for which no intact copy has arrived yet. */
  get damagedValueCount(): number {
    return this.#context.machine.store.segments.damagedValues.unrepaired.size;
  }

  /** The size of the latest snapshot, with its segments; 0 if there is none. */
  get snapshotBytes(): number {
    return this.#context.storage.snapshotInfo?.totalBytes ?? 0;
  }

  /** Whether the disk is nearly full. The space held by the emergency reserve file does not count as free. */
  get isDiskNearlyFull(): boolean {
    return this.#context.diskSpace.isNearlyFull;
  }

  get keyCount(): number {
    return this.#context.machine.keyCount;
  }

  /** Two counts of client writes: `pending` writes are waiting to commit, and `failed` writes ended with an unknown outcome. */
  get proposalCounts(): { readonly pending: number; readonly failed: number } {
    return {
      pending: this.#proposer.pendingWriteStats.count,
      failed: this.#proposer.pendingWriteStats.unknownOutcomeCount,
    };
  }
}
