/** Tells the user what to pass to --from-cluster when an archive holds several cluster histories (K7 in RULES.md). */
import { quotedCommand } from "../../health/command-text.ts";
import type { ArchivedHistory } from "./catalogue.ts";
import { historiesThatMayContainPoint } from "./choice.ts";
import { historyFolder } from "./layout.ts";

/**
 * Returns "CLUSTER.BRANCH", where BRANCH numbers the cluster's histories from 1. Unlike the cluster id alone, this id
 * stays unambiguous if the log diverges later and a second history begins.
 */
export function historyIdWithBranch({ clusterId, branch }: ArchivedHistory): string {
  return `${clusterId}.${branch}`;
}

/**
 * Returns the command line that saves a history's latest state. `archiveArguments` are the archive's location and
 * access flags.
 */
export function commandToSaveLatestState(
  history: ArchivedHistory,
  archiveArguments: readonly string[],
): string {
  const from = ["--from", ...archiveArguments, "--from-cluster", historyIdWithBranch(history)];
  return quotedCommand("raftkv", "snapshot", "save", "latest.db", ...from);
}

/**
 * Returns the advice to pass --from-cluster, as text that completes the sentence "The archive …". `running` is the
 * history of the cluster that is running now. Returns null if a restore would choose that history without the flag.
 */
export function adviceOnChoosingHistory(
  running: ArchivedHistory,
  all: readonly ArchivedHistory[],
  archiveArguments: readonly string[],
): string | null {
  const isOther = (each: ArchivedHistory): boolean =>
    historyIdWithBranch(each) !== historyIdWithBranch(running);
  if (!historiesThatMayContainPoint(all, null, 0).some(isOther)) return null;
  const status = quotedCommand("raftkv", "backup", "status", ...archiveArguments);
  return (
    `has several histories, so a restore of the running cluster needs --from-cluster ${historyIdWithBranch(running)}, as in ` +
    `${commandToSaveLatestState(running, archiveArguments)}. That leaves out the writes that only the other histories have: see ${status}. ` +
    "To restore without the flag, stop any agents of those, and move their folders to another archive: " +
    all.filter(isOther).map(historyFolder).join(", ")
  );
}
