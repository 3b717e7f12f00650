import type { CompactCommand } from "../../kv/commands/command.ts";
import type { RaftStatus } from "../../raft/raft.ts";
import type { NodeContext } from "../node-parts.ts";

/** Which part of a full history is compacted at least: little, because freeing it takes time. */
const COMPACTED_SHARE = 1 / 32;

/**
 * Lets the leader compact the history when it exceeds its limits. The command is in the log, so that all servers forget the
 * same revisions, whatever their own limits are.
 */
export class HistoryLimit {
  readonly #node: Pick<NodeContext, "machine" | "history">;
  readonly #propose: (command: CompactCommand) => Promise<unknown>;
  #isCompacting = false;

  constructor(
    node: Pick<NodeContext, "machine" | "history">,
    propose: (command: CompactCommand) => Promise<unknown>,
  ) {
    this.#node = node;
    this.#propose = propose;
  }

  /** Called in every turn, after its entries are applied. */
  update({ role }: RaftStatus): void {
    const { machine, history: limits } = this.#node;
    const { history, revision: latest, compactedRevision } = machine.store;
    const isFull = history.length > limits.revisions || history.byteLength > limits.bytes;
    if (!isFull || role !== "leader" || this.#isCompacting || machine.clusterInfo.isCorrupt) return;
    // What the last compaction has ended is not freed yet.
    if (machine.store.isFreeing) return;
    // The oldest changes may be smaller than those that came since the last compaction. And a limit can fall.
    const share = Math.max(
      COMPACTED_SHARE,
      1 - limits.bytes / history.byteLength,
      1 - limits.revisions / history.length,
    );
    // One revision can have more changes than that.
    const revision = Math.max(
      history.revisionAfter(Math.ceil(history.length * share)) ?? latest,
      compactedRevision + 1,
    );
    if (revision > latest) return;
    this.#isCompacting = true;
    void this.#propose({ kind: "compact", revision, request: null, routed: null }).finally(
      () => (this.#isCompacting = false),
    );
  }
}
