/**
 * Computes the state that this member reports to its peers' surveys. The member uses the same state in its own
 * decisions, so all members judge a recovery order from the same facts.
 */
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import {
  type StartupFacts,
  type OwnMembershipRecord,
  type NoFiles,
  type OwnFilesState,
  type PeerState,
  replicaStateFromLogEnd,
  ownReplicaState,
} from "./facts.ts";
import type { AutoJoinIntent } from "./intent.ts";
import { type PeerAddressSource, type PlatformState, peerNamed } from "./platform.ts";
import type { WaitStep } from "./step.ts";

/** Returns whether the files belong to a member of a cluster that has not been replaced. */
export function isActiveMembership({ standing }: OwnMembershipRecord): boolean {
  return standing === "new" || standing === "member";
}

/** Returns whether the files cannot be used again without an operator's action. */
export function needsManualRecovery({ condition }: OwnFilesState): boolean {
  return condition === "beyondRepair" || condition === "forked" || condition === "claimed";
}

/**
 * Returns whether the files were copied from another installation, as when a Kubernetes namespace is restored under a
 * new name. Such files list the original cluster's addresses. Serving from them would impersonate a member of that
 * cluster, or send new members to it.
 *
 * There is one exception: files are not a copy if they list just one address, and it is not a pod's DNS name. An
 * example is a converted etcd that ran at localhost.
 */
export function isFromOtherInstallation({ platform, peers }: AutoJoinIntent, local: OwnFilesState): boolean {
  const listed = ownReplicaState(local)?.members.map(({ address }) => address) ?? local.savedMemberAddresses;
  const mayBeCopy = listed.length > 1 || listed.some((address) => /^([^.]+\.){3}svc[.:]/.test(address));
  return platform !== null && mayBeCopy && !listed.some((address) => isAddressInInstallation(peers, address));
}

/**
 * Returns whether an address belongs to this installation, that is, to one of the pods that `peers` describes. In
 * POD.SERVICE.NAMESPACE.svc.DOMAIN, only POD and NAMESPACE have to match.
 */
function isAddressInInstallation(peers: PeerAddressSource, address: string): boolean {
  if (peers.ordinalOf(address) !== null) return true;
  const [pod = "", , namespace] = splitAddress(address).host.split(".");
  const own = peerNamed(peers, pod);
  if (own === null) return false;
  const ownNamespace = splitAddress(own.address).host.split(".")[2];
  return namespace === undefined || ownNamespace === undefined || namespace === ownNamespace;
}

export function stateToReportToPeers(
  intent: AutoJoinIntent,
  local: NoFiles | OwnFilesState,
  view: PlatformState | null,
): PeerState {
  if (local.kind === "empty") return { kind: "empty" };
  const { logSummary, replaces, forcedAt, clusterId } = local;
  if (local.standing === "pending") {
    // If this member has forced a new cluster that is not in the platform's cluster record yet, it still reports itself
    // as a replica of the former cluster.
    return replaces && forcedAt
      ? replicaStateFromLogEnd(replaces, forcedAt)
      : { kind: "starting", hasFiles: true };
  }
  const isUnrecorded = clusterId !== "" && clusterId !== (view?.clusterRecord?.clusterId ?? clusterId);
  if (!isActiveMembership(local) || isUnrecorded || logSummary === "unreadable") return { kind: "stopped" };
  if (logSummary === "unread") return { kind: "starting", hasFiles: true };
  const replica = { ...logSummary, refusedOrder: local.refusedOrder, formerClusters: local.formerClusters };
  // Report no members if the files were copied from another installation. Otherwise peers would follow the copied
  // addresses, and survey the original cluster.
  if (isFromOtherInstallation(intent, local))
    return { ...replica, mayVote: false, needsForce: true, members: [] };
  if (!needsManualRecovery(local)) return replica;
  return { ...replica, mayVote: false, needsForce: true, isForked: local.condition === "forked" };
}

/**
 * The survey answer of a member that cannot say what is on its disk, for example because its directory is unreadable.
 * Despite `hasFiles: false`, the member may have files.
 */
export const STATE_REPORTED_IF_FILES_UNKNOWN: PeerState = { kind: "starting", hasFiles: false };

/**
 * Returns the state that a member reports to its peers' surveys while it waits to start. `step` is null if the member
 * is waiting to retry a startup step that has failed.
 */
export function stateToReportWhileWaiting(
  { intent, local, survey }: StartupFacts,
  step: WaitStep | null,
): PeerState {
  if (local.kind === "etcd") return STATE_REPORTED_IF_FILES_UNKNOWN;
  if (step?.waitReason === "otherCluster") return { kind: "stopped" };
  if (intent.kind === "automatic") {
    const state = stateToReportToPeers(intent, local, survey?.platformState ?? null);
    // On a platform, a member that is named as lost can cancel the order without the survivor, so it is not held.
    const isHeld = step?.waitReason === "namedAsLost" && intent.platform === null;
    return isHeld && state.kind === "holder" ? { ...state, heldByOrder: intent.recoveryOrderText } : state;
  }
  // The member may be waiting for a cluster to send its member list (the Claim RPC). A cluster sends the list only
  // after a successful Status request. A "starting" member rejects Status requests, so report "empty" instead.
  const awaitsClaim =
    step?.waitReason === "listening" ||
    step?.waitReason === "called" ||
    (step?.waitReason === "searching" && intent.rejoinsIfListedByCluster);
  return awaitsClaim ? { kind: "empty" } : STATE_REPORTED_IF_FILES_UNKNOWN;
}
