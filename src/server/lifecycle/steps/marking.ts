/**
 * Makes three kinds of decision durable: to abandon the member's files, to stop in favour of another cluster, and to
 * invalidate a recovery order. None of them changes the data files, so they can be stored while the member serves.
 */
import { RaftKvError, nullIfRaftKvError } from "../../../base/errors.ts";
import { offlineBackupCommand } from "../../../health/command-text.ts";
import { replaceFile } from "../../../engine/storage/fs/durable-files.ts";
import { LeftOutOfForcedClusterError } from "../../../engine/storage/refusal.ts";
import {
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  serverPaths,
} from "../../../engine/storage/server-files.ts";
import { encodeTextRecord } from "../../../engine/storage/text-record.ts";
import { type StateLocation, writeMembershipRecord } from "../facts/own-files.ts";
import { REFUSED_RECOVERY_ORDER_FILE } from "../facts/read-local.ts";
import { type StartupFacts, type OwnFilesState, requireOwnFiles, peersWithData } from "../model/facts.ts";
import { asAutoJoinIntent } from "../model/intent.ts";
import type { StepWithSideEffects } from "../model/step.ts";

export type PersistedDecision = Extract<StepWithSideEffects, { kind: "giveUp" | "fence" | "refuseOrder" }>;

/**
 * Makes a decision durable:
 * - "giveUp" is written to the member's membership record.
 * - "refuseOrder" is written to the platform's cluster record, or to a file if there is no record. A failed
 *   compare-and-swap is ignored, because the member reads the record again for its next decision.
 * - "fence" (this member must stop serving) is written to a marker file. The function then rejects with the reason,
 *   unless the member can go on to rejoin the cluster that claims it.
 */
export async function persistLifecycleDecision(
  location: StateLocation,
  step: PersistedDecision,
  facts: StartupFacts,
): Promise<void> {
  const { fs, stateDirectory } = location;
  const { clusterId, id } = requireOwnFiles(facts);
  if (step.kind === "giveUp") {
    const contacts = peersWithData(facts.survey?.peers ?? []).map(({ address }) => address);
    await writeMembershipRecord(location, { clusterId, id, standing: step.standing, contacts }).catch(
      nullIfRaftKvError,
    );
  } else if (step.kind === "refuseOrder") {
    const record = facts.survey?.platformState?.clusterRecord;
    if (record)
      await asAutoJoinIntent(facts.intent).platform?.compareAndSwapClusterRecord(record, {
        ...record,
        refused: step.text,
      });
    else await replaceFile(fs, `${stateDirectory}/${REFUSED_RECOVERY_ORDER_FILE}`, Buffer.from(step.text));
  } else {
    const { directory } = serverPaths(stateDirectory, id);
    const path = `${directory}/${step.why === "claimed" ? ADDRESS_CONFLICT_MARKER_FILE : DIVERGED_MARKER_FILE}`;
    const why = step.why === "claimed" ? "" : clusterReplacedText(step, requireOwnFiles(facts), path);
    await fs
      .writeFile(
        path,
        step.claim === undefined ? Buffer.from(why) : encodeTextRecord(JSON.stringify(step.claim)),
      )
      .then(() => Promise.all([fs.syncFile(path), fs.syncDirectory(directory)]))
      .catch(nullIfRaftKvError);
    if (step.claim !== undefined) return;
    throw why === "" ? conflictingClusterError(stateDirectory, facts) : new LeftOutOfForcedClusterError(why);
  }
}

function clusterReplacedText(
  { why, address }: Extract<StepWithSideEffects, { kind: "fence" }>,
  own: OwnFilesState,
  mark: string,
): string {
  const what =
    why === "rival"
      ? `${own.formerClusters.at(-1)} by force, too`
      : `${own.clusterId} with --force-new-cluster`;
  return (
    `the server at ${address} has replaced cluster ${what}, so this member stops. (To give up that new cluster instead, stop its ` +
    `members for good, and delete ${mark}.) Its files may have writes that the new cluster lacks`
  );
}

export function conflictingClusterError(stateDirectory: string, facts: StartupFacts): RaftKvError {
  const mark = `${serverPaths(stateDirectory, requireOwnFiles(facts).id).directory}/${ADDRESS_CONFLICT_MARKER_FILE}`;
  const howToServe =
    facts.intent.kind === "manual"
      ? "remove --auto-rejoin"
      : `stop the members of that cluster for good, and delete ${mark}`;
  return new RaftKvError(
    "failedPrecondition",
    `${stateDirectory} has a cluster of one member, but another cluster lists a member at this address. To return to that cluster, mount the ` +
      `right volume, or move these files away: ${offlineBackupCommand(stateDirectory)} saves their writes, which that cluster lacks. To serve them, ${howToServe}`,
  );
}
