import { planApply, type KeyDifference, type PlannedApply } from "../../../backup/apply/apply.ts";
import { asDirectoryPrefix } from "../../../backup/apply/key-paths.ts";
import { readSource, SOURCE_FORMATS, type Source } from "../../../backup/apply/source.ts";
import { OutdatedPlanError } from "../../../backup/plan/write-plan.ts";
import { integerReader, oneOf } from "../../../base/config/value-reader.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import { formatCount, pluralize } from "../../../base/format.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION } from "../../shared/keys.ts";
import { UsageError, verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { printNotice } from "../../shared/terminal.ts";
import { filePathReader, utf8TextReader } from "../../shared/values.ts";
import { openPlanContext, showPlanAndAsk, writtenPlanResult } from "./plan-command.ts";
import { byteStringKeyToText, skippedKeyLines, tallyToJson } from "./plan-report.ts";
import { diffValues } from "./value-diff.ts";

export const applyCommand = defineClientCommand({
  name: "apply",
  summary: "Make the keys under a prefix equal to a directory or a file",
  details:
    "It shows what it would add, change and delete, and asks. The change is one revision, which undo takes back. If " +
    "another client changes the plan meanwhile, nothing is written, and the exit code is 1. An unchanged key is not " +
    "written. A key with a lease is left alone, and listed.\n\n" +
    "A directory has one key for each file, with the file's exact bytes. Hidden files are left out. A link must lead to " +
    "a visible file or directory within it, or be part of a mounted ConfigMap.\n\n" +
    "In a map of JSON or YAML, nested maps become paths, and values such as 1.10 and no stay as they are written. Lists, " +
    "nulls, repeated keys and several documents are refused. In a .env file, $NAME stays text, a comment begins with a " +
    String.raw`space and #, and double quotes allow \n, \r, \t, \", \$ and \\. ` +
    'A file that "raftkv import" reads has whole keys, which must be under the prefix.\n\n' +
    "With --dry-run, the exit code is 0 if nothing would be written, 1 if something would, and higher after an error. " +
    "One transaction holds 128 keys and 1.5 MiB, unless the members allow more. " +
    "SOURCE is read into memory, and the plan takes disk space in $TMPDIR or /var/tmp.",
  arguments: {
    source: argument(
      filePathReader,
      'A directory, or a file of JSON, YAML, .env or an export. "-" reads stdin',
    ),
  },
  options: {
    prefix: option(
      "TEXT",
      utf8TextReader,
      "The keys to make equal, such as /app/. A last slash is added if it is missing",
    ),
    prune: booleanFlag("Delete the keys that SOURCE lacks, except those whose files would be hidden"),
    "dry-run": booleanFlag("Show the plan and its revision, and change nothing"),
    yes: booleanFlag("Do not ask"),
    "if-revision": option(
      "N",
      integerReader(1, Number.MAX_SAFE_INTEGER),
      "Refuse if a key under the prefix has been changed, added or deleted since this revision",
    ),
    split: booleanFlag("Allow several transactions, between which readers see a part of the change"),
    format: option(
      "FORMAT",
      oneOf(SOURCE_FORMATS),
      "json, yaml, env or export, if the name of the file does not tell",
    ),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 30,
  examples: [
    "apply config/ --prefix /app/",
    "apply app.yaml --prefix /app/ --prune --dry-run",
    "apply app.yaml --prefix /app/ --prune --yes --if-revision 1042",
  ],
  async run(values) {
    if (values.prefix === null) throw new UsageError("give --prefix, such as --prefix /app/");
    const prefix = asDirectoryPrefix(argumentBytes(values.prefix, values.base64).toString("latin1"));
    if (values.prune && /^\/+$/.test(prefix))
      throw new UsageError(
        '--prune needs a prefix with more than slashes, because "/$NAME" is "/" if the variable is unset',
      );
    const source = await readSource(values.source, prefix, values.format);
    if (values.prune) requireSafeToPrune(values.source, source);
    for (const warning of source.warnings) await printNotice(`warning: ${warning}`);
    const goal = {
      prefix,
      wanted: source.keys,
      prunes: values.prune,
      reviewedRevision: values["if-revision"],
    };
    return {
      kind: "job",
      async run(signal) {
        await using cleanup = new AsyncDisposableStack();
        const { context, progress } = await openPlanContext(values, cleanup, signal);
        try {
          const apply = await planApply(context, goal);
          progress.endPlanning(apply.plan.plannedTally.totalKeyCount);
          if (apply.writes.length === 0 || values["dry-run"]) return unwrittenPlanResult(apply, values);
          await showPlanAndAsk(formatPlan(apply, values.split), values, signal);
          return await writeAndReport(apply, values.split);
        } catch (error) {
          if (!(error instanceof OutdatedPlanError)) throw error;
          const message = `nothing was changed: ${error.message}. Review the new plan`;
          // In a dry run, the exit code 1 means that the keys differ.
          if (values["dry-run"]) throw new RaftKvError(error.code, message, { cause: error });
          const json = { ok: false, applied: false, error: { code: error.code, message } };
          return verdictResult(false, null, json, `raftkv: ${message}`);
        }
      },
    };
  },
});

function requireSafeToPrune(path: string, { keys, isIncomplete, warnings }: Source): void {
  if (keys.size === 0)
    throw new RaftKvError(
      "failedPrecondition",
      `${path} has no keys, so --prune would delete the whole prefix. If you want that, use "raftkv delete --prefix"`,
    );
  if (isIncomplete)
    throw new RaftKvError(
      "failedPrecondition",
      `${path}: --prune needs all keys, but ${warnings.join("; ")}`,
    );
}

function unwrittenPlanResult(
  apply: PlannedApply,
  { split, json, "dry-run": isDryRun }: Readonly<Record<"split" | "json" | "dry-run", boolean>>,
): FinishedCommand {
  const { plan, revision, writes } = apply;
  const ok = writes.length === 0;
  if (json)
    return verdictResult(ok, null, {
      ok,
      applied: false,
      revision,
      ...tallyToJson(plan.plannedTally),
      writes: writes.map(writeToJson),
    });
  const advice = isDryRun
    ? `\nto refuse if the prefix changes after this review, give --if-revision ${revision}`
    : "";
  return verdictResult(ok, formatPlan(apply, split) + advice, null);
}

async function writeAndReport(
  { plan, revision, write }: PlannedApply,
  split: boolean,
): Promise<FinishedCommand> {
  const error = await write(split).then(() => null, raftKvErrorOrRethrow);
  if (error !== null && !plan.hasUnknownOutcome && plan.appliedTally.writeCount === 0) {
    if (error instanceof OutdatedPlanError) throw error;
    throw new RaftKvError(error.code, `nothing was changed: ${error.message}`, { cause: error });
  }
  const failure =
    error instanceof OutdatedPlanError
      ? new RaftKvError(
          "unknownOutcome",
          `the write got no answer, and the keys have changed since revision ${revision}`,
        )
      : error;
  const again = "run the command again, without --if-revision";
  return writtenPlanResult(plan, failure, { name: "apply", again, json: {} });
}

function formatPlan({ plan, revision, writes, isLarge }: PlannedApply, split: boolean): string {
  const count = (type: ReturnType<typeof typeOf>): number =>
    writes.filter((each) => typeOf(each) === type).length;
  const summary =
    writes.length === 0
      ? `nothing to change at revision ${revision}`
      : `would add ${pluralize(count("add"), "key")}, change ${formatCount(count("change"))} and delete ${formatCount(count("delete"))}`;
  const size = split
    ? "this takes several transactions"
    : "this may not fit into one transaction, and is then refused without --split";
  return [
    ...writes.flatMap((each) => [
      `${typeOf(each).padEnd(6)}  ${byteStringKeyToText(each.key)}`,
      ...diffValues(each.presentValue, each.value).map((line) => `  ${line}`),
    ]),
    ...skippedKeyLines(plan.plannedTally, Infinity),
    summary,
    ...(isLarge ? [size] : []),
  ].join("\n");
}

function writeToJson(write: KeyDifference): object {
  return {
    type: typeOf(write),
    key: bytesToJson(write.key),
    diff: diffValues(write.presentValue, write.value),
  };
}

function typeOf({ presentValue, value }: KeyDifference): "add" | "change" | "delete" {
  if (value === null) return "delete";
  return presentValue === null ? "add" : "change";
}
