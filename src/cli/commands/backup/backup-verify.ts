import { archivePositionText, historyId } from "../../../backup/archive/coverage-text.ts";
import { verifyCluster, type Verification } from "../../../backup/archive/verification.ts";
import { ARCHIVE, ARCHIVE_OPTIONS, openArchiveObjects } from "../../shared/archive/archive-options.ts";
import { commandReadContext, FROM_CLUSTER } from "../../shared/archive/restore-options.ts";
import { command } from "../../shared/command.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import {
  clusterText,
  coverageJson,
  coverageRows,
  archivePositionJson,
  readSelectedHistories,
  type Row,
} from "./coverage.ts";

export const backupVerifyCommand = command({
  name: "backup verify",
  summary: "Restore an archive into a temporary file, and compare the state's hash with the cluster's",
  details:
    "The command reads every object and applies every entry. It compares the states with the hashes and the bases that the " +
    "agent got from the cluster, so it needs no running member. TMPDIR, or else /var/tmp, needs room for up to three times " +
    "the data. The exit code is 1 if an object is damaged, a hash differs, the latest history has none, or there is a gap.",
  arguments: { archive: ARCHIVE },
  options: { "from-cluster": FROM_CLUSTER, ...ARCHIVE_OPTIONS },
  examples: ["backup verify /mnt/backups/raftkv"],
  run: async ({ archive, ...values }) => ({
    kind: "job",
    async run(signal) {
      using line = new ProgressLine();
      const store = await openArchiveObjects(archive, values, "read");
      const results: Verification[] = [];
      for (const cluster of await readSelectedHistories(store, values["from-cluster"]))
        results.push(await verifyCluster({ ...commandReadContext(line, signal), store }, cluster));
      const isIntact = results.every(isSound);
      const ok = isIntact && results.at(-1)?.matches !== 0;
      const problem = isIntact ? "has no hash that confirms its latest history" : "is damaged or has a gap";
      const stdout = results.map((each) => clusterText(historyId(each.intact), rowsOf(each))).join("\n\n");
      const json = { ok, archive, clusters: results.map(jsonOf) };
      const stderr = ok ? null : `raftkv: ${archive} ${problem}`;
      return { kind: "done", exitCode: ok ? 0 : 1, output: { stdout, stderr, json } };
    },
  }),
});

function isSound({ intact, problems, last }: Verification): boolean {
  return last !== null && problems.length === 0 && intact.gaps.length === 0;
}

function rowsOf({ intact, problems, matches, lastMatch, last }: Verification): readonly Row[] {
  const compared =
    lastMatch === null
      ? "no state was confirmed by a hash of the cluster"
      : `equal to the cluster's at ${archivePositionText(lastMatch)}${matches > 1 ? `, and at ${matches - 1} earlier` : ""}`;
  return [
    ...coverageRows(intact),
    ...problems.map((problem): Row => ["DAMAGE", problem]),
    ...(last === null
      ? []
      : [["restored", `${last.keys} keys at ${archivePositionText(last)}, hash ${last.hash}`] as const]),
    ["hash", compared],
    ...(lastMatch === null || lastMatch.index === last?.index || problems.length > 0
      ? []
      : [["", "the archive has no hash of a later state"] as const]),
  ];
}

function jsonOf(verification: Verification): object {
  const { intact, problems, matches, lastMatch, last } = verification;
  return {
    ...coverageJson(intact),
    ok: isSound(verification),
    problems,
    restored: last === null ? null : { ...archivePositionJson(last), keys: last.keys, hash: last.hash },
    matchingHashes: matches,
    lastMatch: archivePositionJson(lastMatch),
  };
}
