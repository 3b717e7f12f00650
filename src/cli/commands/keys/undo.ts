import type { ArchivedHistory } from "../../../backup/archive/catalogue.ts";
import type { WritePlan } from "../../../backup/plan/write-plan.ts";
import { resolvePastPoint, type ResolvedRevision } from "../../../backup/undo/history-source.ts";
import type { RevisionOrTime } from "../../../backup/undo/past-point.ts";
import { planUndo, type UndoGoal } from "../../../backup/undo/undo.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { raftKvErrorOrRethrow } from "../../../base/errors.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, option, optionalArgument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION } from "../../shared/keys.ts";
import { UsageError, verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { printNotice } from "../../shared/terminal.ts";
import { revisionOrTimeReader, utf8TextReader } from "../../shared/values.ts";
import {
  hasNoConflictsOrOversizedKeys,
  openPlanContext,
  showPlanAndAsk,
  writtenPlanResult,
} from "./plan-command.ts";
import { formatUndoPlan, formatPlanResult, exampleWritesToJson, tallyToJson } from "./plan-report.ts";
import {
  FROM_ARCHIVE_OPTIONS,
  openArchiveIfGiven,
  revisionAndTimeToJson,
  describeRevisionAndTime,
} from "./past-options.ts";
import {
  resolveToArchivedRevision,
  chooseArchivedHistoryForUndo,
  isHistoryOfCluster,
  verifySameClusterByTimestamp,
} from "./undo-source.ts";
import { callBackupService } from "../../shared/archive/backup-calls.ts";
import { lastCommonIndex } from "../../../backup/archive/ancestry.ts";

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
        const { context, progress } = await openPlanContext(values, cleanup, signal);
        const cluster = context.clusterHistory;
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
        let isPartial = false;
        const goal = { kind, revision: found.revision, range, oldValueSource: source };
        const undo = await planUndo(context, goal, () => (isPartial = true));
        progress.endPlanning(undo.plannedTally.totalKeyCount);
        if (isPartial) await printNotice("keys that you may not read are left out");
        if (undo.plannedTally.writeCount === 0 || values["dry-run"]) return dryRunOrNoOpResult(undo, found);
        await showPlanAndAsk(formatUndoPlan(undo.plannedTally), values, signal);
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

function dryRunOrNoOpResult(undo: WritePlan, found: ResolvedRevision): FinishedCommand {
  const { plannedTally } = undo;
  const stdout =
    plannedTally.writeCount > 0
      ? formatUndoPlan(plannedTally)
      : plannedTally.totalKeyCount > 0
        ? formatPlanResult(undo, plannedTally)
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
  undo: WritePlan,
  found: ResolvedRevision,
  kind: UndoGoal["kind"],
): Promise<FinishedCommand> {
  const error = await undo.write().then(() => null, raftKvErrorOrRethrow);
  // Tell the user to retry with the revision number, because a relative time such as "10m ago" would select a different
  // revision on the next run.
  const again = `run the command again${kind === "to" ? ` with --to ${found.revision}` : ""}`;
  return writtenPlanResult(undo, error, { name: "undo", again, json: { at: revisionAndTimeToJson(found) } });
}
