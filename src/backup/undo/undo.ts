/**
 * Takes changes back by writing new revisions.
 *
 *   plan    reads the old values into a file, and finds out what would happen to each key. It changes nothing.
 *   apply   writes the old values in transactions, which check that each key has not been modified again. If a
 *           check fails, the undo rereads the keys, and retries without those that have changed.
 *
 * No check can show that an absent key was put and deleted again. So the undo reads the history before it recreates
 * a key, and skips the key if another client has or may have deleted it. It reads the history again afterwards, and
 * reports the keys that were deleted in between.
 *
 * The same checks make it safe to repeat a transaction whose outcome is unknown, and to repeat the whole undo.
 *
 * Example: revision 7 wrote a and b, and revision 9 wrote b again. Undoing 7 requires mod_revision = 7 for each key, so
 * it restores a in revision 10 and reports b as changed again.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { hasErrorName } from "../../client/core/classify.ts";
import type { EtcdClient } from "../../client/commands/etcd-client.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { SpillFile } from "../batch-file.ts";
import { mayBeSizeLimitError } from "./cluster-history-source.ts";
import {
  splitInHalf,
  readAndMapCurrentKeys,
  splitIntoTransactions,
  writeIfUnmodified,
} from "./guarded-writes.ts";
import { ConcurrentDeletionTracker, recreatesKey, type KeyChangeSource } from "./later-deletions.ts";
import { newestRevision, type RevisionHistorySource, type StoredKeyValue } from "./history-source.ts";
import { hasLease, writesToRevertRevision, diffKeysIntoUndoWrites, type UndoWrite } from "./undo-step.ts";
import { UndoTally, type KeyOutcome } from "./undo-tally.ts";

export interface UndoGoal {
  /** "revision" reverts the changes of that one revision. "to" resets the key range to its state at that revision. */
  readonly kind: "revision" | "to";
  readonly revision: Revision;
  readonly range: KeyRange;
}

export interface UndoContext {
  readonly etcd: Pick<EtcdClient, "call">;
  readonly clusterHistory: RevisionHistorySource;
  /** Takes the place of `clusterHistory.changes` at etcd. */
  readonly watchedHistory: KeyChangeSource;
  /** The source of the old values: the cluster, or its archive. */
  readonly oldValueSource: RevisionHistorySource;
  /**
   * The temporary file for the planned writes. Storing the plan ensures that the undo writes only what the user
   * confirmed, and that a compaction cannot remove the old values midway. A file also keeps memory use low.
   */
  readonly planFile: SpillFile<UndoWrite>;
  readonly signal: AbortSignal;
  /**
   * Decides whether to retry a call that has failed `failures` times in a row. Waits for the backoff before it resolves
   * to true.
   */
  readonly backOffIfRetriesLeft: (failures: number) => Promise<boolean>;
  /** Called with the number of keys that a phase has handled. */
  readonly onProgress: (phase: "reading" | "checking" | "writing", keys: number) => void;
}

const MAX_TRANSACTIONS_IN_FLIGHT = 8;
const TRANSIENT_ERRORS: ReadonlySet<string> = new Set(["unavailable", "unknownOutcome", "overloaded"]);

export class UndoOperation {
  readonly plannedTally = new UndoTally();
  /** The outcomes of the keys that `apply` has handled so far. They stay valid if `apply` rejects. */
  readonly appliedTally = new UndoTally();
  /** The revisions that `apply` has written. */
  readonly writtenRevisions = new Set<Revision>();
  /** Whether a transaction's response was lost. `writtenRevisions` may then be incomplete. */
  hasUnknownOutcome = false;
  /** Whether the user lacks read permission for part of the key range. */
  lacksReadAccessToSomeKeys = false;
  /** The cluster's revision before the first write. */
  revisionBeforeUndo: Revision = 0;
  readonly #context: UndoContext;
  readonly #concurrentDeletionTracker: ConcurrentDeletionTracker;
  /** The keys that were recreated since the history was last checked, with the revisions. Infinity: the answer was lost. */
  readonly #uncheckedRecreations = new Map<ByteString, Revision>();

  private constructor(context: UndoContext, since: Revision) {
    this.#context = context;
    this.#concurrentDeletionTracker = new ConcurrentDeletionTracker(
      since,
      this.writtenRevisions,
      context.watchedHistory,
    );
  }

  /** Works out which writes the undo needs, without changing any key. Rejects with RaftKvError. */
  static async plan(context: UndoContext, { kind, revision, range }: UndoGoal): Promise<UndoOperation> {
    const { clusterHistory, oldValueSource } = context;
    const since = kind === "to" ? await newestRevision(clusterHistory) : revision;
    const undo = new UndoOperation(context, since);
    await undo.#appendWritesToPlanFile(
      kind === "to"
        ? diffKeysIntoUndoWrites(
            clusterHistory.keys({ range, revision: since }),
            oldValueSource.keys({ range, revision }),
          )
        : writesToRevertRevision(
            oldValueSource,
            range,
            revision,
            () => (undo.lacksReadAccessToSomeKeys = true),
          ),
    );
    if (oldValueSource !== clusterHistory && kind === "revision")
      await undo.#concurrentDeletionTracker.readNewDeletions(oldValueSource);
    await undo.#concurrentDeletionTracker.readNewDeletions(clusterHistory);
    await undo.#forEachBatchOfTransactions(async (round) => {
      // The outcomes depend on the current keys. `undo --to` has just read those, but `undo REVISION` must read them
      // now.
      const outcomes = await Promise.all(
        round.map((steps) => undo.#decideKeyOutcomes(steps, kind === "revision")),
      );
      for (const [step, outcome] of outcomes.flat()) undo.plannedTally.add(step, outcome);
      context.onProgress("checking", undo.plannedTally.totalKeyCount);
    });
    return undo;
  }

  /** Applies the planned writes to the cluster. On failure, waits for in-flight calls and then rejects with RaftKvError. */
  async apply(): Promise<void> {
    const { clusterHistory, onProgress } = this.#context;
    this.revisionBeforeUndo = await this.#withRetries(() => newestRevision(clusterHistory));
    await this.#readNewDeletions();
    await this.#forEachBatchOfTransactions(async (round) => {
      const writes = await Promise.allSettled(round.map((steps) => this.#applyWritesWithRetries(steps)));
      // Check even after a failure, because a repeated undo would find these keys already as wanted.
      const checks = await Promise.allSettled([this.#checkRecreatedKeys()]);
      const failure = [...writes, ...checks].find((result) => result.status === "rejected");
      if (failure !== undefined) throw failure.reason;
      onProgress("writing", this.appliedTally.totalKeyCount);
    });
  }

  #readNewDeletions(): Promise<void> {
    const { clusterHistory } = this.#context;
    return this.#withRetries(() => this.#concurrentDeletionTracker.readNewDeletions(clusterHistory));
  }

  /** Reads the new deletions, and reports the recreated keys that another client has or may have deleted first. */
  async #checkRecreatedKeys(): Promise<void> {
    await this.#readNewDeletions();
    for (const [key, revision] of this.#uncheckedRecreations)
      if (this.#concurrentDeletionTracker.wasDeletedBefore(key, revision) !== "no")
        this.appliedTally.keysToCheck.push(key);
    this.#uncheckedRecreations.clear();
  }

  /** `revision` is Infinity if it is unknown. */
  #recordWrite(step: UndoWrite, revision: Revision): void {
    this.appliedTally.add(step, writeKindOf(step));
    if (recreatesKey(step)) this.#uncheckedRecreations.set(step.key, revision);
  }

  async #appendWritesToPlanFile(batches: AsyncIterable<readonly UndoWrite[]>): Promise<void> {
    let count = 0;
    for await (const steps of batches) {
      this.#throwIfInterrupted();
      for (const step of steps) this.#concurrentDeletionTracker.trackKeyIfRecreatedBy(step);
      await this.#context.planFile.append(steps);
      this.#context.onProgress("reading", (count += steps.length));
    }
  }

  /** Calls `handle` with a few transactions of the plan at a time. */
  async #forEachBatchOfTransactions(
    handle: (round: readonly (readonly UndoWrite[])[]) => Promise<void>,
  ): Promise<void> {
    let waiting: readonly (readonly UndoWrite[])[] = [];
    const next = async (): Promise<void> => {
      this.#throwIfInterrupted();
      await handle(waiting.slice(0, MAX_TRANSACTIONS_IN_FLIGHT));
      waiting = waiting.slice(MAX_TRANSACTIONS_IN_FLIGHT);
    };
    for await (const steps of this.#context.planFile.batches()) {
      // The last pending transaction may not be full, so fill it up with the new writes.
      waiting = [...waiting.slice(0, -1), ...splitIntoTransactions([...(waiting.at(-1) ?? []), ...steps])];
      while (waiting.length > MAX_TRANSACTIONS_IN_FLIGHT) await next();
    }
    if (waiting.length > 0) await next();
  }

  /**
   * Applies the undo steps, retrying until each is written or skipped. Pass `isStale` if keys may have changed since
   * the undo was planned. Their current state is then read before the first attempt, and not only before retries.
   */
  async #applyWritesWithRetries(all: readonly UndoWrite[], isStale = false): Promise<void> {
    const { etcd } = this.#context;
    let [steps, failures, isDoubtful] = [all, 0, false];
    for (let mustRead = isStale; ; mustRead = true) {
      const outcomes = await this.#withRetries(() => this.#decideKeyOutcomes(steps, mustRead));
      for (const [step, outcome] of outcomes) {
        if (outcome === "unchanged" && isDoubtful) this.#recordWrite(step, Infinity);
        else if (outcome !== writeKindOf(step)) this.appliedTally.add(step, outcome);
      }
      steps = outcomes.filter(([step, outcome]) => outcome === writeKindOf(step)).map(([step]) => step);
      const [first, second] = steps;
      if (first === undefined) return;
      try {
        const revision = await writeIfUnmodified(etcd, steps);
        if (revision === null) continue;
        this.writtenRevisions.add(revision);
        for (const step of steps) this.#recordWrite(step, revision);
        return;
      } catch (error) {
        if (!(error instanceof RaftKvError)) throw error;
        if (mayBeSizeLimitError(error) && second !== undefined) {
          // The cluster may limit the size of a transaction more tightly than by default, so retry in two halves.
          for (const half of splitInHalf(steps)) await this.#applyWritesWithRetries(half, mustRead);
          return;
        }
        if (hasErrorName(error, "resultTooLarge", "messageTooLarge"))
          return this.appliedTally.add(first, "tooLarge");
        if (error.code === "unknownOutcome") isDoubtful = this.hasUnknownOutcome = true;
        await this.#backOffOrRethrow(error, (failures += 1));
        // The failed Txn may have been applied, and another client may have deleted its keys since. Read the new
        // deletions, so that the retry does not recreate those keys.
        await this.#readNewDeletions();
      }
    }
  }

  /**
   * Resolves to what the undo should do with each key. The keys are read again if `mustRead` is set, or if one of them
   * may have been deleted. Otherwise they are assumed to be unchanged since planning.
   */
  async #decideKeyOutcomes(
    steps: readonly UndoWrite[],
    mustRead: boolean,
  ): Promise<readonly (readonly [UndoWrite, KeyOutcome])[]> {
    const wasDeleted = (step: UndoWrite): "yes" | "no" | "unknown" =>
      recreatesKey(step) ? this.#concurrentDeletionTracker.wasDeletedBefore(step.key, Infinity) : "no";
    const judge = (step: UndoWrite, present: StoredKeyValue | null): KeyOutcome => {
      if (step.isLeased || hasLease(present)) return "leased";
      if (step.value === (present?.value ?? null)) return "unchanged";
      if ((present?.modRevision ?? 0) !== step.expectedModRevision || wasDeleted(step) === "yes")
        return "changedAgain";
      return wasDeleted(step) === "unknown" ? "historyMissing" : writeKindOf(step);
    };
    if (mustRead || steps.some((step) => wasDeleted(step) !== "no"))
      return readAndMapCurrentKeys(this.#context.etcd, steps, (step, present) => [
        step,
        judge(step, present),
      ]);
    return steps.map((step) => [step, step.isLeased ? "leased" : writeKindOf(step)]);
  }

  async #withRetries<T>(read: () => Promise<T>): Promise<T> {
    for (let failures = 1; ; failures += 1) {
      try {
        return await read();
      } catch (error) {
        await this.#backOffOrRethrow(error, failures);
      }
    }
  }

  /** Waits before a retry. Rethrows `error` if it is permanent, the undo was interrupted, or no retries remain. */
  async #backOffOrRethrow(error: unknown, failures: number): Promise<void> {
    const { signal, backOffIfRetriesLeft } = this.#context;
    const isTransient = error instanceof RaftKvError && TRANSIENT_ERRORS.has(error.code);
    if (!isTransient || signal.aborted || !(await backOffIfRetriesLeft(failures))) throw error;
  }

  #throwIfInterrupted(): void {
    if (this.#context.signal.aborted) throw new RaftKvError("unavailable", "interrupted");
  }
}

function writeKindOf({ value }: UndoWrite): "put" | "delete" {
  return value === null ? "delete" : "put";
}
