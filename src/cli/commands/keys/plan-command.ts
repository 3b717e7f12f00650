/** The steps that `raftkv undo` and `raftkv apply` share: connect, show the plan, ask, and report the writes. */
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { SpillFile } from "../../../backup/batch-file.ts";
import type { PlanTally } from "../../../backup/plan/plan-tally.ts";
import type { PlannedWrite } from "../../../backup/plan/planned-write.ts";
import { WatchedHistory } from "../../../backup/plan/watched-history.ts";
import type { PlanContext, WritePlan } from "../../../backup/plan/write-plan.ts";
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import type { Account } from "../../../client/core/login.ts";
import { errorAfterPartialWork, exitCodeOf } from "../../shared/process/exit-codes.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { confirmInterruptibly, printNotice, printText } from "../../shared/terminal.ts";
import { openClusterHistory, type ConnectionSettings } from "./past-options.ts";
import { commandToRevert, formatPlanResult, tallyToJson } from "./plan-report.ts";

/** The maximum number of retries of a failed call. With `CALL_RETRY_BACKOFF`, the delays add up to 13 s. */
const MAX_RETRIES = 7;
const CALL_RETRY_BACKOFF: Backoff = { firstMs: 100 };
/** The interval between progress messages when stderr is not a terminal. */
const PROGRESS_LOG_INTERVAL_MS = 5000;

/** Creates the clients and the file of a plan. `cleanup` closes them. */
export async function openPlanContext(
  settings: ConnectionSettings & { readonly login: Account | null },
  cleanup: AsyncDisposableStack,
  signal: AbortSignal,
): Promise<{ readonly context: PlanContext; readonly progress: Pick<PlanProgress, "endPlanning"> }> {
  const { addresses, timeout, dialer, login } = settings;
  const { etcd, cluster } = openClusterHistory(settings, cleanup);
  const progress = cleanup.use(new PlanProgress());
  const connection = cleanup.use(new FrontendConnection(addresses, timeout, dialer));
  const context = {
    etcd,
    clusterHistory: cluster,
    watchedHistory: new WatchedHistory(connection, login),
    planFile: cleanup.use(await SpillFile.create<PlannedWrite>(spoolDirectory())),
    signal,
    backOffIfRetriesLeft,
    onProgress: progress.show,
  };
  return { context, progress };
}

async function backOffIfRetriesLeft(failures: number): Promise<boolean> {
  if (failures > MAX_RETRIES) return false;
  await Bun.sleep(backoffMs(CALL_RETRY_BACKOFF, failures));
  return true;
}

/** Prints the plan. Without --yes, rejects with RaftKvError unless the user agrees at a terminal. */
export async function showPlanAndAsk(
  planText: string,
  { json, yes }: { readonly json: boolean; readonly yes: boolean },
  signal: AbortSignal,
): Promise<void> {
  if (!json) await printText(`${planText}\n`);
  if (yes) return;
  if (!process.stdin.isTTY || !isTerminal("stderr"))
    throw new RaftKvError(
      "failedPrecondition",
      "nothing was changed: there is no terminal to ask at, so give --yes",
    );
  if (json || !isTerminal("stdout")) await printNotice(planText);
  await confirmInterruptibly("Go on?", signal);
}

interface CommandTexts {
  readonly name: string;
  /** The advice on how to complete the work after a failure. */
  readonly again: string;
  /** Further fields for --json. */
  readonly json: object;
}

/** Reports what a plan has written. `error` is what has ended the writing early. */
export function writtenPlanResult(
  plan: WritePlan,
  error: RaftKvError | null,
  { name, again, json: extraFields }: CommandTexts,
): FinishedCommand {
  const mayHaveWritten = plan.hasUnknownOutcome || plan.appliedTally.writeCount > 0;
  const failure = error !== null && mayHaveWritten ? errorAfterPartialWork(error) : error;
  const advice = failure?.code === "permissionDenied" ? `check your login and --prefix, and ${again}` : again;
  const message = failure && `${failure.message}. The ${name} is not complete: ${advice}`;
  const ok = failure === null && hasNoConflictsOrOversizedKeys(plan.appliedTally);
  const json = {
    ok,
    applied: true,
    ...extraFields,
    ...tallyToJson(plan.appliedTally),
    revisions: [...plan.writtenRevisions].toSorted((a, b) => a - b),
    undoWith: commandToRevert(plan),
    ...(failure && { error: { code: failure.code, message } }),
  };
  const isUnknown = failure !== null && plan.hasUnknownOutcome && plan.appliedTally.writeCount === 0;
  const stdout = isUnknown
    ? "it is unknown whether keys were written"
    : formatPlanResult(plan, plan.appliedTally);
  const result = verdictResult(ok, stdout, json, message && `raftkv: ${message}`);
  return failure === null ? result : { ...result, exitCode: exitCodeOf(failure) };
}

export function hasNoConflictsOrOversizedKeys({ counts, keysToCheck }: PlanTally): boolean {
  return counts.changedAgain + counts.historyMissing + counts.tooLarge + keysToCheck.length === 0;
}

/** Shows progress as one updating line at a terminal, and otherwise as a log line every few seconds. */
class PlanProgress implements Disposable {
  readonly #progressLine = new ProgressLine();
  #plannedKeyCount: number | null = null;
  #loggedAtMs = performance.now();

  readonly show: PlanContext["onProgress"] = (phase, keys) => {
    const text = `${phase}: ${keys}${this.#plannedKeyCount === null ? "" : ` of ${this.#plannedKeyCount}`} keys`;
    this.#progressLine.show(text);
    if (isTerminal("stderr") || performance.now() - this.#loggedAtMs < PROGRESS_LOG_INTERVAL_MS) return;
    this.#loggedAtMs = performance.now();
    printNotice(text).catch(() => {});
  };

  /** Records the plan's number of keys, and clears the progress line so that the plan can be printed. */
  endPlanning(total: number): void {
    this.#plannedKeyCount = total;
    this.#progressLine[Symbol.dispose]();
  }

  [Symbol.dispose](): void {
    this.#progressLine[Symbol.dispose]();
  }
}
