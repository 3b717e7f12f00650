import { archivePositionText, historyId } from "../../../backup/archive/coverage-text.ts";
import {
  verifyArchivedHistory,
  type ArchiveVerificationResult,
} from "../../../backup/archive/verification.ts";
import {
  ARCHIVE_ARGUMENT,
  ARCHIVE_OPTIONS,
  FROM_CLUSTER_OPTION,
  openArchiveObjectStore,
} from "../../shared/archive/archive-options.ts";
import { archiveReadContextForCli } from "../../shared/archive/restore-options.ts";
import { defineCommand } from "../../shared/command.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { verdictResult } from "../../shared/result.ts";
import {
  formatClusterSection,
  restorableSpansAndGapsAsJson,
  restorableSpansAndGapsAsRows,
  archivePositionJson,
  readSelectedHistories,
  type LabeledRow,
} from "./coverage.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

export const backupVerifyCommand = defineCommand({
  name: "backup verify",
  summary: "Restore an archive into a temporary file, and compare the state's hash with the cluster's",
  details:
    "The command reads every object and applies every entry. It compares the states with the hashes and the bases that the " +
    "agent got from the cluster, so it needs no running member. TMPDIR, or else /var/tmp, needs room for up to three times " +
    "the data. The exit code is 1 if an object is damaged, a hash differs, the latest history has none, or there is a gap.",
  arguments: { archive: ARCHIVE_ARGUMENT },
  options: { "from-cluster": FROM_CLUSTER_OPTION, ...ARCHIVE_OPTIONS },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["backup verify /mnt/backups/raftkv"],
  run: async ({ archive, ...values }) => ({
    kind: "job",
    async run(signal) {
      using line = new ProgressLine();
      const store = await openArchiveObjectStore(archive, values, "read");
      const results: ArchiveVerificationResult[] = [];
      for (const cluster of await readSelectedHistories(store, values["from-cluster"]))
        results.push(
          await verifyArchivedHistory({ ...archiveReadContextForCli(line, signal), store }, cluster),
        );
      const isIntact = results.every(isFullyRestorable);
      const ok = isIntact && results.at(-1)?.hashVerifiedStateCount !== 0;
      const problem = isIntact ? "has no hash that confirms its latest history" : "is damaged or has a gap";
      const stdout = results
        .map((each) => formatClusterSection(historyId(each.undamagedHistory), verificationRows(each)))
        .join("\n\n");
      const json = { ok, archive, clusters: results.map(verificationJson) };
      const stderr = ok ? null : `raftkv: ${archive} ${problem}`;
      return verdictResult(ok, stdout, json, stderr);
    },
  }),
});

function isFullyRestorable({
  undamagedHistory,
  problems,
  lastRestoredState,
}: ArchiveVerificationResult): boolean {
  return lastRestoredState !== null && problems.length === 0 && undamagedHistory.gaps.length === 0;
}

function verificationRows({
  undamagedHistory,
  problems,
  hashVerifiedStateCount,
  lastPositionWithMatchingHash,
  lastRestoredState,
}: ArchiveVerificationResult): readonly LabeledRow[] {
  const compared =
    lastPositionWithMatchingHash === null
      ? "no state was confirmed by a hash of the cluster"
      : `equal to the cluster's at ${archivePositionText(lastPositionWithMatchingHash)}${hashVerifiedStateCount > 1 ? `, and at ${hashVerifiedStateCount - 1} earlier` : ""}`;
  return [
    ...restorableSpansAndGapsAsRows(undamagedHistory),
    ...problems.map((problem): LabeledRow => ["DAMAGE", problem]),
    ...(lastRestoredState === null
      ? []
      : [
          [
            "restored",
            `${lastRestoredState.keys} keys at ${archivePositionText(lastRestoredState)}, hash ${lastRestoredState.hash}`,
          ] as const,
        ]),
    ["hash", compared],
    ...(lastPositionWithMatchingHash === null ||
    lastPositionWithMatchingHash.index === lastRestoredState?.index ||
    problems.length > 0
      ? []
      : [["", "the archive has no hash of a later state"] as const]),
  ];
}

function verificationJson(verification: ArchiveVerificationResult): object {
  const {
    undamagedHistory,
    problems,
    hashVerifiedStateCount,
    lastPositionWithMatchingHash,
    lastRestoredState,
  } = verification;
  return {
    ...restorableSpansAndGapsAsJson(undamagedHistory),
    ok: isFullyRestorable(verification),
    problems,
    restored:
      lastRestoredState === null
        ? null
        : {
            ...archivePositionJson(lastRestoredState),
            keys: lastRestoredState.keys,
            hash: lastRestoredState.hash,
          },
    matchingHashes: hashVerifiedStateCount,
    lastMatch: archivePositionJson(lastPositionWithMatchingHash),
  };
}
