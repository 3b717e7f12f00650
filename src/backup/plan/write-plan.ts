/**
 * The conditional writes of `raftkv undo` and `raftkv apply`, which differ in where the wanted state comes from.
 *
 *   create            stores the writes in a file, and finds out what would happen to each key. It changes nothing.
 *   write             writes in transactions, which check that each key has not been modified again. If a check
 *                     fails, it rereads the keys, and retries without those that have changed.
 *   writeAtomically   writes all keys in one transaction, or none.
 *
 * No check can show that an absent key was put and deleted again. So an undo reads the history before it recreates
 * a key, and skips the key if another client has or may have deleted it. It reads the history again afterwards, and
 * reports the keys that were deleted in between.
 *
 * The same checks make it safe to repeat a transaction whose outcome is unknown, and to repeat the whole command.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { hasErrorName } from "../../client/core/classify.ts";
import type { EtcdClient } from "../../client/commands/etcd-client.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { SpillFile } from "../batch-file.ts";
import { mayBeSizeLimitError } from "../undo/cluster-history-source.ts";
import {
  splitInHalf,
  readAndMapCurrentKeys,
  splitIntoTransactions,
  writeIfUnmodified,
} from "./guarded-writes.ts";
import { ConcurrentDeletionTracker, recreatesKey, type KeyChangeSource } from "./later-deletions.ts";
import { newestRevision, type RevisionHistorySource, type StoredKeyValue } from "../undo/history-source.ts";
import { hasLease, type PlannedWrite } from "./planned-write.ts";
import { PlanTally, type KeyOutcome } from "./plan-tally.ts";

export interface PlanInput {
  readonly writes: AsyncIterable<readonly PlannedWrite[]> | Iterable<readonly PlannedWrite[]>;
  /** Whether the writes were computed without reading the present keys. */
  readonly isStale: boolean;
  /** Keys that other clients have deleted after `since` stay deleted. null: a missing key is always created. */
  readonly keptDeletions: {
    readonly since: Revision;
    /** The histories that show those deletions, the oldest first. */
    readonly histories: readonly RevisionHistorySource[];
  } | null;
}

/** The keys that a plan was computed from. They include keys that it does not write. */
export interface PlanBasis {
  readonly range: KeyRange;
  /** Reads the range again, and resolves to the revision of that read. Rejects with OutdatedPlanError. */
  confirm(): Promise<Revision>;
}

/** Another client has changed keys that the plan depends on. */
export class OutdatedPlanError extends RaftKvError {
  constructor(message: string) {
    super("failedPrecondition", message);
  }
}

export interface PlanContext {
  readonly etcd: Pick<EtcdClient, "call">;
  readonly clusterHistory: RevisionHistorySource;
  /** Takes the place of `clusterHistory.changes` at etcd. */
  readonly watchedHistory: KeyChangeSource;
  /**
   * The temporary file for the planned writes. Storing the plan ensures that a command writes only what the user
   * confirmed, and that a compaction cannot remove the old values midway. A file also keeps memory use low.
   */
  readonly planFile: SpillFile<PlannedWrite>;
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
/**
 * How often an atomic write also demands that no other key of the range has been put. Later attempts check only the
 * planned keys, because a busy key that the plan does not depend on would otherwise block it for ever.
 */
const ATTEMPTS_THAT_GUARD_THE_RANGE = 4;
const TRANSIENT_ERRORS: ReadonlySet<string> = new Set(["unavailable", "unknownOutcome", "overloaded"]);

export class WritePlan {
  readonly plannedTally = new PlanTally();
  /** The outcomes of the keys that have been handled so far. They stay valid if writing fails. */
  readonly appliedTally = new PlanTally();
  /** The revisions that the plan has written. */
  readonly writtenRevisions = new Set<Revision>();
  /** Whether a transaction's response was lost. `writtenRevisions` may then be incomplete. */
  hasUnknownOutcome = false;
  /** The cluster's revision before the first write. */
  revisionBeforeWrites: Revision = 0;
  readonly #context: PlanContext;
  readonly #concurrentDeletionTracker: ConcurrentDeletionTracker;
  /** The keys that were recreated since the history was last checked, with the revisions. Infinity: the answer was lost. */
  readonly #uncheckedRecreations = new Map<ByteString, Revision>();

  private constructor(context: PlanContext, since: Revision) {
    this.#context = context;
    this.#concurrentDeletionTracker = new ConcurrentDeletionTracker(
      since,
      this.writtenRevisions,
      context.watchedHistory,
    );
  }

  /** Stores the writes, and finds out what would happen to each key. Changes no key. Rejects with RaftKvError. */
  static async create(
    context: PlanContext,
    { writes, isStale, keptDeletions }: PlanInput,
  ): Promise<WritePlan> {
    const plan = new WritePlan(context, keptDeletions?.since ?? 0);
    await plan.#appendWritesToPlanFile(writes, keptDeletions !== null);
    for (const history of keptDeletions?.histories ?? [])
      await plan.#concurrentDeletionTracker.readNewDeletions(history);
    await plan.#forEachBatchOfTransactions(async (round) => {
      const outcomes = await Promise.all(round.map((steps) => plan.#decideKeyOutcomes(steps, isStale)));
      for (const [step, outcome] of outcomes.flat()) plan.plannedTally.add(step, outcome);
      context.onProgress("checking", plan.plannedTally.totalKeyCount);
    });
    return plan;
  }

  /**
   * Writes all keys in one revision. Resolves to null, or to the error with which the cluster has refused the
   * transaction as too large. Rejects with OutdatedPlanError or another RaftKvError. After a refusal or a rejection,
   * nothing is written, unless `hasUnknownOutcome` is set.
   */
  async writeAtomically({ range, confirm }: PlanBasis): Promise<RaftKvError | null> {
    const { etcd, planFile } = this.#context;
    const all = (await Array.fromAsync(planFile.batches())).flat();
    const steps = all.filter(({ isLeased }) => !isLeased);
    let guardedAttemptsLeft = ATTEMPTS_THAT_GUARD_THE_RANGE;
    let failures = 0;
    for (;;) {
      if (this.hasUnknownOutcome && (await this.#areAllWritten(steps))) break;
      const since = await this.#withRetries(confirm);
      this.#throwIfInterrupted();
      if (!this.hasUnknownOutcome) this.revisionBeforeWrites = since;
      try {
        const revision = await writeIfUnmodified(
          etcd,
          steps,
          guardedAttemptsLeft > 0 ? { range, since } : null,
        );
        if (revision !== null) {
          this.writtenRevisions.add(revision);
          // Any earlier attempt has failed or will fail, because it has the same conditions.
          this.hasUnknownOutcome = false;
          break;
        }
        guardedAttemptsLeft -= 1;
      } catch (error) {
        if (mayBeSizeLimitError(error)) {
          if (guardedAttemptsLeft <= 0) return error;
          // The condition on the range may be the one operation that exceeds the limit.
          guardedAttemptsLeft = 0;
          continue;
        }
        if (error instanceof RaftKvError && error.code === "unknownOutcome") this.hasUnknownOutcome = true;
        await this.#backOffOrRethrow(error, (failures += 1));
      }
    }
    for (const step of all) this.appliedTally.add(step, step.isLeased ? "leased" : writeKindOf(step));
    return null;
  }

  async #areAllWritten(steps: readonly PlannedWrite[]): Promise<boolean> {
    const outcomes = await this.#withRetries(() => this.#decideKeyOutcomes(steps, true));
    return outcomes.every(([, outcome]) => outcome === "unchanged");
  }

  /** Writes the keys in as many transactions as needed. On failure, waits for in-flight calls and then rejects with RaftKvError. */
  async write(): Promise<void> {
    const { clusterHistory, onProgress } = this.#context;
    this.revisionBeforeWrites = await this.#withRetries(() => newestRevision(clusterHistory));
    await this.#readNewDeletions();
    await this.#forEachBatchOfTransactions(async (round) => {
      const writes = await Promise.allSettled(round.map((steps) => this.#applyWritesWithRetries(steps)));
      // Check even after a failure, because a repeated command would find these keys already as wanted.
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
  #recordWrite(step: PlannedWrite, revision: Revision): void {
    this.appliedTally.add(step, writeKindOf(step));
    if (recreatesKey(step)) this.#uncheckedRecreations.set(step.key, revision);
  }

  async #appendWritesToPlanFile(batches: PlanInput["writes"], keepsDeletions: boolean): Promise<void> {
    let count = 0;
    for await (const steps of batches) {
      this.#throwIfInterrupted();
      if (keepsDeletions)
        for (const step of steps) this.#concurrentDeletionTracker.trackKeyIfRecreatedBy(step);
      await this.#context.planFile.append(steps);
      this.#context.onProgress("reading", (count += steps.length));
    }
  }

  /** Calls `handle` with a few transactions of the plan at a time. */
  async #forEachBatchOfTransactions(
    handle: (round: readonly (readonly PlannedWrite[])[]) => Promise<void>,
  ): Promise<void> {
    let waiting: readonly (readonly PlannedWrite[])[] = [];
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
   * Applies the steps, retrying until each is written or skipped. Pass `isStale` if keys may have changed since
   * the plan was made. Their current state is then read before the first attempt, and not only before retries.
   */
  async #applyWritesWithRetries(all: readonly PlannedWrite[], isStale = false): Promise<void> {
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
   * Resolves to what the plan should do with each key. The keys are read again if `mustRead` is set, or if one of them
   * may have been deleted. Otherwise they are assumed to be unchanged since planning.
   */
  async #decideKeyOutcomes(
    steps: readonly PlannedWrite[],
    mustRead: boolean,
  ): Promise<readonly (readonly [PlannedWrite, KeyOutcome])[]> {
    const wasDeleted = (step: PlannedWrite): "yes" | "no" | "unknown" =>
      recreatesKey(step) ? this.#concurrentDeletionTracker.wasDeletedBefore(step.key, Infinity) : "no";
    const judge = (step: PlannedWrite, present: StoredKeyValue | null): KeyOutcome => {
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

  /** Waits before a retry. Rethrows `error` if it is permanent, the command was interrupted, or no retries remain. */
  async #backOffOrRethrow(error: unknown, failures: number): Promise<void> {
    const { signal, backOffIfRetriesLeft } = this.#context;
    const isTransient = error instanceof RaftKvError && TRANSIENT_ERRORS.has(error.code);
    if (!isTransient || signal.aborted || !(await backOffIfRetriesLeft(failures))) throw error;
  }

  #throwIfInterrupted(): void {
    if (this.#context.signal.aborted) throw new RaftKvError("unavailable", "interrupted");
  }
}

function writeKindOf({ value }: PlannedWrite): "put" | "delete" {
  return value === null ? "delete" : "put";
}
