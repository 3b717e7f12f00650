/**
 * Turns a surviving member into a one-member cluster after the loss of a majority (storage/recovery/forced-cluster.ts),
 * unless the peers' state forbids that.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { REUSED_REVISIONS_WARNING, type RevisionBump } from "../../../engine/kv/revision-jump.ts";
import { pause } from "../../../base/clock.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import {
  type ForceNewClusterResult,
  type FormerCluster,
  forceNewClusterOnDisk,
} from "../../../engine/storage/recovery/forced-cluster.ts";
import { HISTORY_NOT_KEPT_ERROR } from "../../../engine/storage/rebuild/kept-history.ts";
import type { OperatingSystem } from "../../system.ts";
import type { ForcedStartMarker } from "../facts/force-mark.ts";
import { type StateLocation, writeMembershipRecord } from "../facts/own-files.ts";
import { type ForcedStartAnnouncement, type SurveyDependencies, surveyPeers } from "../facts/survey.ts";
import { type StartupFacts, requireOwnFiles } from "../model/facts.ts";
import { type OrderedSurvivor, asStoppedIfGivenUp, checkForceNewCluster } from "../model/force-guard.ts";
import { asAutoJoinIntent } from "../model/intent.ts";

/** A peer that does not answer within this time counts as lost. */
const PEER_ANSWER_TIMEOUT_MS = 10_000;
const COMPETING_SURVIVOR_POLL_MS = 200;

const LOST_WRITES_WARNING =
  "forced a new cluster of one member. Writes that only the lost members had are gone, even if they were acknowledged.";

const SKIPPED_TXN_WARNING =
  "a transaction is left out, even if it was acknowledged. Later writes may have other revisions, and later transactions other outcomes";

interface ForceNewClusterDependencies extends SurveyDependencies, StateLocation {
  readonly id: MemberId;
  readonly log: Logger;
  readonly system: Pick<OperatingSystem, "nowEpochMs">;
}

/**
 * Starts serving `notice` to the other members, to tell them that this member is forcing a new cluster. The caller may
 * modify `notice` afterwards: each request is answered with its current content.
 */
export type ForcedStartAnnouncer = (former: FormerCluster, notice: ForcedStartAnnouncement) => Promise<void>;

/**
 * Performs --force-new-cluster, and records success or refusal in `mark`. Rejects with RaftKvError "failedPrecondition"
 * if `reasonNotToForceNewCluster` returns a reason. Errors from `forceNewClusterOnDisk` are passed on.
 */
export async function forceNewCluster(
  server: ForceNewClusterDependencies,
  mark: ForcedStartMarker,
  bump: RevisionBump,
  clusterId: string,
  announce: ForcedStartAnnouncer | null,
): Promise<void> {
  const { fs, stateDirectory, id, log } = server;
  const check = async (former: FormerCluster): Promise<void> => {
    const objection = await reasonNotToForceNewCluster(server, former, announce);
    if (objection !== null) await mark.saveRefusalAndThrow(objection);
  };
  const forced = await forceNewClusterOnDisk(fs, stateDirectory, id, {
    newClusterId: clusterId,
    revisionBump: bump,
    nowMs: server.system.nowEpochMs(),
    checkBeforeChangingFiles: check,
  });
  await mark.write();
  logForcedCluster(
    log,
    forced,
    clusterId,
    "Remove --force-new-cluster, and add members with empty directories",
  );
  if (bump === 0) log.warn(REUSED_REVISIONS_WARNING);
}

/**
 * Forces a new cluster for a recovery order. On a platform, the new cluster may serve only after it is registered
 * there. Rejects with RaftKvError.
 */
export async function forceNewClusterForRecoveryOrder(
  server: ForceNewClusterDependencies,
  facts: StartupFacts,
  isCopy: boolean,
  clusterId: string,
  announce: ForcedStartAnnouncer,
): Promise<void> {
  const { fs, stateDirectory, id, log } = server;
  const { platform, self, recoveryOrderText } = asAutoJoinIntent(facts.intent);
  const { condition } = requireOwnFiles(facts);
  const check = async (former: FormerCluster): Promise<void> => {
    const survivor = { recoveryOrderText, condition, logEnd: former.lastEntry };
    // The members may have moved from their listed addresses to those in the flags.
    const desired = platform === null ? (facts.survey?.desiredMembers ?? []) : [];
    const further = desired.map(({ address }) => address).filter((address) => address !== self.address);
    const moved = { ...former, localMember: { ...former.localMember, address: self.address } };
    const objection = isCopy
      ? null
      : await reasonNotToForceNewCluster(
          server,
          moved,
          platform === null ? announce : null,
          further,
          survivor,
        );
    if (objection !== null) throw new RaftKvError("unavailable", objection);
    if (platform !== null)
      await writeMembershipRecord(server, {
        clusterId,
        id,
        standing: "pending",
        replaces: former.clusterId,
        forcedAt: former.lastEntry,
      });
  };
  const forcing = {
    newClusterId: clusterId,
    revisionBump: null,
    nowMs: server.system.nowEpochMs(),
    checkBeforeChangingFiles: check,
    ...(isCopy && { address: self.address }),
  };
  const forced = await forceNewClusterOnDisk(fs, stateDirectory, id, forcing);
  logForcedCluster(log, forced, clusterId, "The other members join by themselves");
}

/**
 * Resolves to the reason why this member must not force a new cluster, or to null if it may. If another member is
 * trying the same, surveys the peers repeatedly until the conflict is settled.
 */
async function reasonNotToForceNewCluster(
  server: ForceNewClusterDependencies,
  former: FormerCluster,
  announce: ForcedStartAnnouncer | null,
  extraAddressesToAsk: readonly string[] = [],
  survivor: OrderedSurvivor | null = null,
): Promise<string | null> {
  const { id } = server;
  const { clusterId, lastEntry, otherMembers } = former;
  const notice: ForcedStartAnnouncement = { id, last: lastEntry, state: "asking" };
  await announce?.(former, notice);
  for (; ; await pause(server.authenticator.dialer.network.clock, COMPETING_SURVIVOR_POLL_MS)) {
    const peers = await surveyPeers(server, {
      extraAddressesToAsk,
      members: otherMembers,
      clusterId,
      ownId: id,
      timeoutMs: PEER_ANSWER_TIMEOUT_MS,
      detailLevel: "patiently",
    });
    const verdict = checkForceNewCluster(
      { clusterId, id, logEnd: lastEntry },
      survivor === null ? peers : peers.map((peer) => asStoppedIfGivenUp(survivor, peer)),
    );
    if (verdict.kind === "askAgain") continue;
    notice.state = verdict.kind === "refuse" ? "refused" : "decided";
    return verdict.kind === "refuse" ? verdict.why : null;
  }
}

function logForcedCluster(
  log: Logger,
  forced: ForceNewClusterResult,
  clusterId: string,
  nextStep: string,
): void {
  const { formerCluster, lastPosition, keyCount, revision, endedAlarms } = forced;
  log.warn(`${LOST_WRITES_WARNING} ${nextStep}`, {
    survivor: formerCluster.localMember.id,
    clusterId,
    formerClusterId: formerCluster.clusterId,
    removed: formerCluster.otherMembers.map((member) => member.id),
    lastLogIndex: lastPosition.index,
    keys: keyCount,
    revision,
    ...(endedAlarms.length === 0 ? {} : { endedAlarms }),
  });
  if (forced.keptHistory instanceof RaftKvError)
    log.error(HISTORY_NOT_KEPT_ERROR, { error: forced.keptHistory });
  if (forced.lostLogTailMessage !== null)
    log.warn("the loss of the last writes of this server is accepted, and its log is set aside", {
      lost: forced.lostLogTailMessage,
    });
  if (forced.stateFileDamage !== null)
    log.warn("the state file was not used, because it does not fit the other files", {
      why: forced.stateFileDamage,
    });
  for (const why of forced.skippedTransactionWarnings) log.warn(SKIPPED_TXN_WARNING, { why });
  if (forced.wasCatchingUp) log.warn("this server had not caught up yet, so it may lack old writes, too");
}
