/**
 * Builds the errors with which a member refuses to start. Also warns about flags that are ignored because the member
 * already has files.
 */
import { assert, unreachable } from "../../../base/assert.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { DivergedHistoryError } from "../../../engine/storage/recovery/corrupt-mark.ts";
import { requireServerFilesExist } from "../../../engine/storage/recovery/server-recovery.ts";
import { LeftOutOfForcedClusterError, unusableFileError } from "../../../engine/storage/refusal.ts";
import { DIVERGED_MARKER_FILE, serverPaths } from "../../../engine/storage/server-files.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import { DuplicateMemberError } from "../../membership/own-address.ts";
import type { MemberComponents } from "../../options.ts";
import { ForcedStartMarker } from "../facts/force-mark.ts";
import { type StateLocation, readTextOrEmpty } from "../facts/own-files.ts";
import type { StartupFacts, OwnFilesState } from "../model/facts.ts";
import { type ManualMembershipIntent, EXISTING_FILES_ONLY_INTENT } from "../model/intent.ts";
import type { StartupRefusalStep } from "../model/step.ts";
import { surveyRunningCluster, noFilesAdvice } from "../next-step.ts";
import { conflictingClusterError } from "./marking.ts";
import type { MemberSetupContext } from "./new-server.ts";

export async function refuseStart(
  server: MemberSetupContext & MemberComponents,
  { why, memberIdAtOwnAddress = 0 }: StartupRefusalStep,
  facts: StartupFacts,
): Promise<never> {
  const { fs, stateDirectory, id, options } = server;
  const { intent, survey } = facts;
  const files = serverPaths(stateDirectory, id);
  const { ownAddresses, howToCreateFiles } = intent.kind === "manual" ? intent : EXISTING_FILES_ONLY_INTENT;
  const cannotJoin = (reason: string): RaftKvError =>
    new RaftKvError("failedPrecondition", `the member at ${ownAddresses.join(", ")} cannot join: ${reason}`);
  switch (why) {
    case "noFiles":
      await requireServerFilesExist(fs, files, id);
      break;
    case "forceRefused":
      await new ForcedStartMarker(fs, stateDirectory, id).throwIfRefusedBefore();
      break;
    case "invalidFlags":
      assert(howToCreateFiles?.kind === "invalid", "the flags are invalid");
      throw howToCreateFiles.error;
    case "notListed": {
      const others = survey?.peers.filter(({ address }) => !ownAddresses.includes(address)) ?? [];
      if (!others.some(({ kind }) => kind === "holder" || kind === "stranger"))
        throw cannotJoin("no other member responds. --initial-cluster must list a member that is running");
      throw cannotJoin(
        howToCreateFiles?.kind === "lost"
          ? 'the cluster has no member with this peer URL: see "raftkv member list"'
          : 'it was not added: "raftkv member add" adds it, and prints its flags',
      );
    }
    case "hasRunBefore": {
      const advice = noFilesAdvice(
        await surveyRunningCluster(server, options.peerAddressesFromFlags, memberIdAtOwnAddress),
        memberIdAtOwnAddress,
      );
      throw cannotJoin(`it has run before, but has no files. ${advice}`);
    }
    case "otherId":
      throw new MemberIdMismatchError(
        `the running cluster has server ${memberIdAtOwnAddress} at this address, not server ${id}: check --id`,
      );
    case "duplicate":
      throw new DuplicateMemberError(memberIdAtOwnAddress, ownAddresses.join(", "));
    case "forked": {
      const reason = await readTextOrEmpty(fs, `${files.directory}/${DIVERGED_MARKER_FILE}`);
      throw reason === "" ? new DivergedHistoryError(id) : new LeftOutOfForcedClusterError(reason);
    }
    case "claimed":
      throw conflictingClusterError(stateDirectory, facts);
    default:
      unreachable(why);
  }
  throw new RaftKvError("failedPrecondition", `${stateDirectory} has just changed: start the member again`);
}

/** Thrown if --id differs from the id under which the running cluster lists this address. */
export class MemberIdMismatchError extends Error {}

/**
 * Warns about flags that have no effect because the member already has files. Such flags are allowed, because a service
 * manager passes the same flags at every start. Rejects with RaftKvError "failedPrecondition" if the flags and the
 * files name different clusters.
 */
export async function checkFlagsAgainstFiles(
  { fs, stateDirectory, log }: StateLocation & { readonly log: Logger },
  { howToCreateFiles, forceNewCluster }: ManualMembershipIntent,
  { id, clusterId, formerClusters, lastForceNewClusterOutcome }: OwnFilesState,
): Promise<void> {
  const files = serverPaths(stateDirectory, id);
  const mark = new ForcedStartMarker(fs, stateDirectory, id);
  if (howToCreateFiles?.kind === "bootstrap" && howToCreateFiles.origin?.backupPath) {
    const why = `${stateDirectory} already has data, which is served. A restore needs an empty directory`;
    log.warn(`nothing was restored: ${why}`, { restore: howToCreateFiles.origin.backupPath });
  }
  if (howToCreateFiles?.kind === "rejoin") {
    if (clusterId !== "" && ![clusterId, ...formerClusters].includes(howToCreateFiles.clusterId)) {
      const how = "check --state-dir and --cluster-id, or remove --rejoin to start that cluster's server";
      throw unusableFileError(
        files.stateFile,
        `belongs to cluster ${clusterId}, not to ${howToCreateFiles.clusterId}: ${how}`,
      );
    }
    log.warn(`--rejoin has no effect: ${stateDirectory} already has data`);
  }
  if (forceNewCluster !== null && lastForceNewClusterOutcome === "done") mark.warnFlagIgnored(log);
  // If an earlier --force-new-cluster was refused and this start omits the flag, clear the record of that refusal.
  // Opening the files clears the record too, but a member with damaged files may never get that far.
  if (forceNewCluster === null && lastForceNewClusterOutcome === "refused" && fs.exists(files.lockFile)) {
    const lock = await takeLock(fs, files, id);
    await mark.clear().finally(() => lock.release());
  }
}
