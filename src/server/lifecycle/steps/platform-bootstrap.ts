/**
 * Bootstraps a cluster on a platform such as Kubernetes (rule M8). One member first creates its files with a new
 * cluster id. It then writes that id to the platform's cluster record by compare-and-swap, and serves only if the swap
 * succeeds. So the record never names a cluster without files, and if two members bootstrap, only one ever serves.
 */
import { requireDefined } from "../../../base/assert.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { revisionAfterGivingUpWrites } from "../../../engine/kv/revision-jump.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import { NEW_CLUSTER_IDENTITY_DEFAULTS } from "../../../engine/storage/storage.ts";
import type { MemberComponents } from "../../options.ts";
import { writeMembershipRecord } from "../facts/own-files.ts";
import { type StartupFacts, requireOwnFiles } from "../model/facts.ts";
import type { AutoJoinIntent, ClusterTokenAndBackup } from "../model/intent.ts";
import { NO_CLUSTER_ID, type RecoveryOrder, formatRecoveryOrder } from "../model/order.ts";
import type { NamedPeer } from "../model/platform.ts";
import { createFilesOrRollBack } from "./bootstrap.ts";
import { type MemberSetupContext, checkDiskIsWritable } from "./new-server.ts";
import { reportRestoredBackup, openBackup } from "./restoring.ts";

/**
 * Creates the files of a one-member cluster. The member may serve only after the cluster's id is stored on the
 * platform. `inEmptyDirectory` must set existing files aside, and then call `create`.
 */
export async function bootstrapAlone(
  server: MemberSetupContext & MemberComponents,
  { address }: NamedPeer,
  order: RecoveryOrder | null,
  { backupPath, archive, revisionBump }: ClusterTokenAndBackup,
  inEmptyDirectory: (create: () => Promise<void>) => Promise<void>,
): Promise<void> {
  const { id, system, options, log } = server;
  const replaces = order === null || order.clusterId === NO_CLUSTER_ID ? null : order.clusterId;
  const clusterId = system.randomId();
  const identity: ServerIdentity = {
    clusterId,
    serverId: id,
    members: [{ id, address, voter: true }],
    ...NEW_CLUSTER_IDENTITY_DEFAULTS,
    ...(replaces === null ? {} : { formerClusters: [replaces] }),
  };
  await checkDiskIsWritable(server);
  await using backup =
    backupPath === null ? null : await openBackup(server, archive ?? backupPath, revisionBump, options.stop);
  const store = backup?.state.store;
  store?.jumpToRevision(revisionAfterGivingUpWrites({ store }, revisionBump, system.nowEpochMs()));
  await inEmptyDirectory(async () => {
    await writeMembershipRecord(server, {
      clusterId,
      id,
      standing: "pending",
      replaces,
      ...(order && { order: formatRecoveryOrder(order) }),
    });
    await createFilesOrRollBack(server, identity, backup);
  });
  if (backupPath !== null && backup !== null) reportRestoredBackup(server, backupPath, backup, revisionBump);
  else if (order !== null) log.warn("began an empty cluster, as ordered", { replaces });
}

/**
 * Registers this member's new cluster in the platform's cluster record, by compare-and-swap. Rejects with RaftKvError
 * if the record has changed, or the outcome is unknown.
 */
export async function registerClusterOnPlatform(
  server: MemberSetupContext & MemberComponents,
  intent: AutoJoinIntent,
  facts: StartupFacts,
): Promise<void> {
  const platform = requireDefined(intent.platform, "only a platform has a record");
  const { clusterRecord, recoveryOrderText } = requireDefined(
    facts.survey?.platformState,
    "the platform has answered",
  );
  const { clusterId, id, replaces } = requireOwnFiles(facts);
  const former = replaces ?? (recoveryOrderText === `${NO_CLUSTER_ID}:restore` ? NO_CLUSTER_ID : null);
  const replaced = [...(clusterRecord?.replaced ?? []), ...(former ? [former] : [])];
  if (
    clusterRecord?.clusterId !== clusterId &&
    !(await platform.compareAndSwapClusterRecord(clusterRecord, { clusterId, replaced }))
  )
    throw new RaftKvError("unavailable", "the record of the cluster has just changed");
  await writeMembershipRecord(server, { clusterId, id, standing: "new" });
  server.log.info("recorded the new cluster", { clusterId });
}
