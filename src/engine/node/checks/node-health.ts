/** What a node reports about itself in statuses, health checks and metrics. */
import type { NodeContext } from "../node-parts.ts";
import type { Proposer } from "../proposer.ts";

/** What hangs: this server's disk, or a write of this leader that no majority saves. */
export type Stall = "disk" | "commit";

export class NodeHealth {
  readonly #context: NodeContext;
  readonly #proposer: Proposer;

  constructor(context: NodeContext, proposer: Proposer) {
    this.#context = context;
    this.#proposer = proposer;
  }

  get stall(): Stall | null {
    if (this.#context.raft.status().diskStalled) return "disk";
    return this.#proposer.writes.hasOverdue ? "commit" : null;
  }

  /** How many values are damaged, and have no copy here yet. */
  get damagedValues(): number {
    return this.#context.machine.store.segments.damaged.missing.size;
  }

  /** The size of the latest snapshot, with its segments; 0 if there is none. */
  get snapshotBytes(): number {
    return this.#context.storage.snapshotInfo?.totalBytes ?? 0;
  }

  /** Whether little but the reserve is left of the disk (I8). */
  get isDiskShort(): boolean {
    return this.#context.diskSpace.isShort;
  }

  get keyCount(): number {
    return this.#context.machine.size;
  }

  /** Writes of clients: how many wait to be committed, and how many have ended with an unknown outcome. */
  get proposals(): { readonly pending: number; readonly failed: number } {
    return { pending: this.#proposer.writes.count, failed: this.#proposer.writes.unknownCount };
  }
}
