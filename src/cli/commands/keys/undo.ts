import { isTerminal } from "../../../base/observability/is-terminal.ts";
import type { ArchivedHistory } from "../../../backup/archive/catalogue.ts";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { resolvePastPoint, type ResolvedRevision } from "../../../backup/undo/history-source.ts";
import type { RevisionOrTime } from "../../../backup/undo/past-point.ts";
import { SpillFile } from "../../../backup/batch-file.ts";
import type { UndoWrite } from "../../../backup/undo/undo-step.ts";
import { UndoOperation, type UndoContext, type UndoGoal } from "../../../backup/undo/undo.ts";
import { WatchedHistory } from "../../../backup/undo/watched-history.ts";
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, option, optionalArgument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION } from "../../shared/keys.ts";
import { errorAfterPartialWork, exitCodeOf } from "../../shared/process/exit-codes.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { UsageError, verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { confirmInterruptibly, printNotice, printText } from "../../shared/terminal.ts";
import { revisionOrTimeReader, utf8TextReader } from "../../shared/values.ts";
import {
  FROM_ARCHIVE_OPTIONS,
  openArchiveIfGiven,
  openClusterHistory,
  revisionAndTimeToJson,
  describeRevisionAndTime,
} from "./past-options.ts";
import {
  commandToRevertUndo,
  formatUndoPlan,
  formatUndoResult,
  exampleWritesToJson,
  tallyToJson,
} from "./undo-report.ts";
import {
  resolveToArchivedRevision,
  chooseArchivedHistoryForUndo,
  isHistoryOfCluster,
  verifySameClusterByTimestamp,
} from "./undo-source.ts";
import { callBackupService } from "../../shared/archive/backup-calls.ts";
import { lastCommonIndex } from "../../../backup/archive/ancestry.ts";

/** The maximum number of retries of a failed call. With `CALL_RETRY_BACKOFF`, the delays add up to 13 s. */
const MAX_RETRIES = 7;
const CALL_RETRY_BACKOFF: Backoff = { firstMs: 100 };
/** The interval between progress messages when stderr is not a terminal. */
const PROGRESS_LOG_INTERVAL_MS = 5000;

export const undoCommand = defineClientCommand({
  name: "undo",
  summary: "Take back a revision, or make a prefix what it was",
  details:
    "It shows its plan, and asks. It writes new revisions, so watchers see the changes, and it can be undone itself. A key " +
    "that has or may have been changed again is left alone and listed, and the exit code is 1. A key that has a lease, or whose " +
    "old value had one, is also left alone and listed, but the exit code stays 0.\n\nAfter an interruption, run the same command again. The plan takes disk space in $TMPDIR or /var/tmp.",
  arguments: {
    revision: optionalArgument(
      integerReader(1, Number.MAX_SAFE_INTEGER),
      "The revision whose changes are taken back",
    ),
  },
  options: {
    prefix: option("TEXT", utf8TextReader, "Only keys that begin with this"),
    to: option(
      "REVISION|TIME",
      revisionOrTimeReader,
      'Make the keys what they were then, such as 14:05 or "10m ago"',
    ),
    all: booleanFlag("With --to: all keys, instead of a prefix"),
    yes: booleanFlag("Do not ask"),
    "dry-run": booleanFlag("Show the plan, and change nothing"),
    ...FROM_ARCHIVE_OPTIONS,
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 30,
  examples: ["undo 1042", "undo 1042 --prefix /services/", 'undo --prefix /services/ --to "10m ago"'],
  async run(values) {
    const { kind, point } = undoGoalFromFlags(values);
    const range = prefixKeyRange(argumentBytes(values.prefix ?? "", values.base64).toString("latin1"));
    return {
      kind: "job",
      async run(signal) {
        await using cleanup = new AsyncDisposableStack();
        const { etcd, cluster } = openClusterHistory(values, cleanup);
        let [isOwnArchive, isTraced] = [false, false];
        const choose = async (
          location: string,
          clusters: readonly ArchivedHistory[],
        ): Promise<ArchivedHistory> => {
          const running = await callBackupService(values, "ReadLineage", {});
          const history = chooseArchivedHistoryForUndo(location, clusters, running, values["from-cluster"], {
            kind,
            point,
          });
          isOwnArchive = isHistoryOfCluster(history, running);
          isTraced = lastCommonIndex(history, running) > 0;
          return history;
        };
        const source = (await openArchiveIfGiven(values, point, cleanup, choose, signal)) ?? cluster;
        if (isOwnArchive && !isTraced)
          isOwnArchive = await verifySameClusterByTimestamp(
            source,
            cluster,
            values["from-cluster"] !== null,
            kind,
          );
        const found = await (isOwnArchive
          ? resolveToArchivedRevision(source, cluster, point)
          : resolvePastPoint(source, point));
        if (!values.json) await printNotice(describeRevisionAndTime(found));
        const file = cleanup.use(await SpillFile.create<UndoWrite>(spoolDirectory()));
        const progress = cleanup.use(new UndoProgress());
        const connection = cleanup.use(
          new FrontendConnection(values.addresses, values.timeout, values.dialer),
        );
        const context = {
          etcd,
          clusterHistory: cluster,
          watchedHistory: new WatchedHistory(connection, values.login),
          oldValueSource: source,
          planFile: file,
          signal,
          backOffIfRetriesLeft,
          onProgress: progress.show,
        };
        const undo = await UndoOperation.plan(context, { kind, revision: found.revision, range });
        progress.endPlanning(undo.plannedTally.totalKeyCount);
        if (undo.lacksReadAccessToSomeKeys) await printNotice("keys that you may not read are left out");
        if (undo.plannedTally.writeCount === 0 || values["dry-run"]) return dryRunOrNoOpResult(undo, found);
        if (!values.json) await printText(`${formatUndoPlan(undo.plannedTally)}\n`);
        if (!values.yes) await askUserToConfirmUndo(undo, values.json, signal);
        return await applyUndoAndReport(undo, found, kind);
      },
    };
  },
});

function undoGoalFromFlags(values: {
  readonly revision: number | null;
  readonly to: RevisionOrTime | null;
  readonly prefix: string | null;
  readonly all: boolean;
}): { readonly kind: UndoGoal["kind"]; readonly point: RevisionOrTime } {
  const { revision, to, prefix, all } = values;
  if (prefix !== null && all) throw new UsageError("--prefix and --all exclude each other");
  if (revision !== null && to !== null) throw new UsageError("REVISION and --to exclude each other");
  if (revision !== null) return { kind: "revision", point: { kind: "revision", revision } };
  if (to === null)
    throw new UsageError('give a REVISION, or --prefix and --to; "raftkv history KEY" shows revisions');
  if (prefix === null && !all) throw new UsageError("--to needs --prefix, or --all for all keys");
  return { kind: "to", point: to };
}

async function backOffIfRetriesLeft(failures: number): Promise<boolean> {
  if (failures > MAX_RETRIES) return false;
  await Bun.sleep(backoffMs(CALL_RETRY_BACKOFF, failures));
  return true;
}

async function askUserToConfirmUndo(undo: UndoOperation, json: boolean, signal: AbortSignal): Promise<void> {
  if (!process.stdin.isTTY || !isTerminal("stderr"))
    throw new RaftKvError(
      "failedPrecondition",
      "nothing was changed: there is no terminal to ask at, so give --yes",
    );
  if (json || !isTerminal("stdout")) await printNotice(formatUndoPlan(undo.plannedTally));
  await confirmInterruptibly("Go on?", signal);
}

function dryRunOrNoOpResult(undo: UndoOperation, found: ResolvedRevision): FinishedCommand {
  const { plannedTally } = undo;
  const stdout =
    plannedTally.writeCount > 0
      ? formatUndoPlan(plannedTally)
      : plannedTally.totalKeyCount > 0
        ? formatUndoResult(undo, plannedTally)
        : "nothing to undo";
  const ok = hasNoConflictsOrOversizedKeys(plannedTally);
  const plan = {
    applied: false,
    at: revisionAndTimeToJson(found),
    ...tallyToJson(plannedTally),
    firstWrites: exampleWritesToJson(plannedTally),
  };
  return verdictResult(ok, stdout, { ok, ...plan });
}

async function applyUndoAndReport(
  undo: UndoOperation,
  found: ResolvedRevision,
  kind: UndoGoal["kind"],
): Promise<FinishedCommand> {
  const error = await undo.apply().then(() => null, raftKvErrorOrRethrow);
  const mayHaveWritten = undo.hasUnknownOutcome || undo.appliedTally.writeCount > 0;
  const failure = error !== null && mayHaveWritten ? errorAfterPartialWork(error) : error;
  // Tell the user to retry with the revision number, because a relative time such as "10m ago" would select a different
  // revision on the next run.
  const again = `run the command again${kind === "to" ? ` with --to ${found.revision}` : ""}`;
  const advice = failure?.code === "permissionDenied" ? `check your login and --prefix, and ${again}` : again;
  const message = failure && `${failure.message}. The undo is not complete: ${advice}`;
  const ok = failure === null && hasNoConflictsOrOversizedKeys(undo.appliedTally);
  const json = {
    ok,
    applied: true,
    at: revisionAndTimeToJson(found),
    ...tallyToJson(undo.appliedTally),
    revisions: [...undo.writtenRevisions].toSorted((a, b) => a - b),
    undoWith: commandToRevertUndo(undo),
    ...(failure && { error: { code: failure.code, message } }),
  };
  const isUnknown = failure !== null && undo.hasUnknownOutcome && undo.appliedTally.writeCount === 0;
  const stdout = isUnknown
    ? "it is unknown whether keys were written"
    : formatUndoResult(undo, undo.appliedTally);
  const result = verdictResult(ok, stdout, json, message && `raftkv: ${message}`);
  return failure === null ? result : { ...result, exitCode: exitCodeOf(failure) };
}

function hasNoConflictsOrOversizedKeys({ counts, keysToCheck }: UndoOperation["plannedTally"]): boolean {
  return counts.changedAgain + counts.historyMissing + counts.tooLarge + keysToCheck.length === 0;
}

/** Shows progress as one updating line at a terminal, and otherwise as a log line every few seconds. */
class UndoProgress implements Disposable {
  readonly #progressLine = new ProgressLine();
  #plannedKeyCount: number | null = null;
  #loggedAtMs = performance.now();

  readonly show: UndoContext["onProgress"] = (phase, keys) => {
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
