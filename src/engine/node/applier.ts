import { declarePendingWork } from "../../base/process/pending-work.ts";
import { assert } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { decodeForApplying } from "../kv/commands/command-codec.ts";
import type { Command } from "../kv/commands/command.ts";
import type { ApplyResult } from "../kv/state-machine.ts";
import type { WorkBudget } from "../kv/steps.ts";
import type { Entry } from "../raft/entry.ts";
import type { NodeContext } from "./node-parts.ts";

export interface AppliedCommand {
  readonly command: Command;
  readonly result: ApplyResult;
}

/** Called for each applied entry. `applied` is null for an entry without a command. Returns false to stop applying. */
type OnApplied = (entry: Entry, applied: AppliedCommand | null) => boolean;

/**
 * Commands that can be slow, because they read values from disk or have thousands of writes. After each, the applier
 * checks whether it should yield.
 */
const SLOW_COMMAND_KINDS: ReadonlySet<Command["kind"]> = new Set([
  "operation",
  "putMany",
  "baseWrites",
  "standby",
]);

/** Applies committed entries in order. An entry that touches many keys is spread over several turns, while later entries wait. */
export class Applier {
  readonly #node: Pick<NodeContext, "machine" | "onApplied" | "fail" | "metrics">;
  readonly #onApplied: OnApplied;
  /** The queue of committed entries to apply. `#appliedCountInBatch` counts the applied entries of the first batch. */
  readonly #queuedBatches: (readonly Entry[])[] = [];
  #appliedCountInBatch = 0;
  /** The command of the entry that is partly applied, if any. */
  #commandInProgress: Command | null = null;

  constructor(node: Pick<NodeContext, "machine" | "onApplied" | "fail" | "metrics">, onApplied: OnApplied) {
    this.#node = node;
    this.#onApplied = onApplied;
    declarePendingWork("batches that wait to be applied", () => this.#queuedBatches.length);
  }

  get hasQueuedEntries(): boolean {
    return this.#queuedBatches.length > 0;
  }

  /** Drops all queued entries, before a snapshot replaces the state. */
  dropQueuedEntries(): void {
    this.#queuedBatches.length = 0;
    this.#appliedCountInBatch = 0;
    this.#commandInProgress = null;
  }

  /** Queues `committed`, applies as many entries as fit into this turn, and returns whether any was applied. */
  apply(committed: readonly Entry[], mustWait: boolean = false): boolean {
    const { machine, fail } = this.#node;
    const before = machine.appliedIndex;
    if (committed.length > 0) this.#queuedBatches.push(committed);
    if (mustWait) return false;
    const { version } = machine.clusterInfo;
    try {
      this.#applyBatch(this.#queuedBatches[0] ?? []);
    } catch (error) {
      // The entry needs a damaged value. Stop the node, because continuing could diverge from the other members.
      if (!(error instanceof RaftKvError) || error.code !== "corruption") throw error;
      fail(error);
    }
    assert(machine.clusterInfo.version >= version, "no entry lowers the cluster version (rule V1)");
    return machine.appliedIndex > before;
  }

  #applyBatch(batch: readonly Entry[]): void {
    let pace: WorkBudget | null = null;
    for (
      let entry = batch[this.#appliedCountInBatch];
      entry !== undefined;
      entry = batch[this.#appliedCountInBatch]
    ) {
      const wasRunning = this.#commandInProgress !== null;
      const applied = this.#applyEntryStep(entry);
      if (applied === "running") return;
      assert(
        this.#node.machine.appliedIndex === entry.index && !this.#node.machine.isApplying,
        "an entry is reported only when all of it is applied (rules G8, P8)",
      );
      this.#appliedCountInBatch += 1;
      this.#node.machine.addToLineage(entry);
      if (!this.#onApplied(entry, applied)) return;
      // End the turn after an entry that took several turns, so that waiting reads can run before the next entry.
      if (wasRunning && this.#appliedCountInBatch < batch.length) return;
      if (
        applied === null ||
        !SLOW_COMMAND_KINDS.has(applied.command.kind) ||
        this.#appliedCountInBatch === batch.length
      )
        continue;
      pace ??= this.#node.machine.store.newWorkBudget();
      if (pace.shouldYield()) return;
    }
    this.#queuedBatches.shift();
    this.#appliedCountInBatch = 0;
  }

  #applyEntryStep({ index, payload }: Entry): AppliedCommand | null | "running" {
    const { machine, onApplied, metrics } = this.#node;
    if (payload.kind !== "command") {
      machine.skipNonCommandEntry(index);
      return null;
    }
    const command = this.#commandInProgress ?? decodeForApplying(payload.command);
    // Deliver pending changes to watches before the compaction discards them.
    if (command.kind === "compact" || command.kind === "jump") onApplied?.();
    if (this.#commandInProgress === null) metrics?.recordApplyStart();
    const result =
      this.#commandInProgress === null ? machine.beginApply(index, command) : machine.resumeApply();
    this.#commandInProgress = result === null ? command : null;
    if (result !== null) metrics?.recordApplyEnd(command, result);
    return result === null ? "running" : { command, result };
  }
}
