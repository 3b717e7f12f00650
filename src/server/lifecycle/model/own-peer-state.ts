/**
 * Describes this member's own state for judging a recovery order. Peers get the same description, so all reach the same
 * verdict.
 */
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import {
  type Facts,
  type MembershipRecord,
  type NoFiles,
  type OwnFiles,
  type PeerState,
  minimalReplicaState,
  ownReplicaState,
} from "./facts.ts";
import type { AutomaticIntent } from "./intent.ts";
import { type PeerList, type PlatformState, peerNamed } from "./platform.ts";
import type { WaitStep } from "./step.ts";

/** Returns whether the files belong to a member of a cluster that has not been replaced. */
export function isActiveMembership({ standing }: MembershipRecord): boolean {
  return standing === "new" || standing === "member";
}

/** Returns whether the files cannot be used again without an operator's action. */
export function needsManualRecovery({ condition }: OwnFiles): boolean {
  return condition === "beyondRepair" || condition === "forked" || condition === "claimed";
}

/**
 * Returns whether the files were copied from another installation on the platform, as when a namespace is restored
 * under another name. Such files list the original's addresses, so this process would impersonate a member there, or
 * direct new members there. A single member whose address is not a pod's, such as a converted etcd at localhost, does
 * not count as a copy.
 */
export function isFromOtherInstallation({ platform, peers }: AutomaticIntent, local: OwnFiles): boolean {
  const listed = ownReplicaState(local)?.members.map(({ address }) => address) ?? local.savedMemberAddresses;
  const mayBeCopy = listed.length > 1 || listed.some((address) => /^([^.]+\.){3}svc[.:]/.test(address));
  return platform !== null && mayBeCopy && !listed.some((address) => isAddressInInstallation(peers, address));
}

/**
 * Returns whether an address belongs to this installation. Compares only pod and namespace of
 * POD.SERVICE.NAMESPACE.svc.DOMAIN.
 */
function isAddressInInstallation(peers: PeerList, address: string): boolean {
  if (peers.ordinalOf(address) !== null) return true;
  const [pod = "", , namespace] = splitAddress(address).host.split(".");
  const own = peerNamed(peers, pod);
  if (own === null) return false;
  const ownNamespace = splitAddress(own.address).host.split(".")[2];
  return namespace === undefined || ownNamespace === undefined || namespace === ownNamespace;
}

export function ownPeerState(
  intent: AutomaticIntent,
  local: NoFiles | OwnFiles,
  view: PlatformState | null,
): PeerState {
  if (local.kind === "empty") return { kind: "empty" };
  const { log, replaces, forcedAt, clusterId } = local;
  if (local.standing === "pending") {
    // Until a forced cluster is registered on the platform, report its files as a replica of the former cluster.
    return replaces && forcedAt
      ? minimalReplicaState(replaces, forcedAt)
      : { kind: "starting", hasFiles: true };
  }
  const isUnrecorded = clusterId !== "" && clusterId !== (view?.record?.clusterId ?? clusterId);
  if (!isActiveMembership(local) || isUnrecorded || log === "unreadable") return { kind: "stopped" };
  if (log === "unread") return { kind: "starting", hasFiles: true };
  const replica = { ...log, refusedOrder: local.refusedOrder, formerClusters: local.formerClusters };
  // Files copied from another installation report an empty membership. Otherwise peers would go on to survey the
  // original's members.
  if (isFromOtherInstallation(intent, local))
    return { ...replica, mayVote: false, needsForce: true, members: [] };
  return needsManualRecovery(local) ? { ...replica, mayVote: false, needsForce: true } : replica;
}

/** The answer of a member that says nothing about its files. */
export const UNKNOWN_PEER_STATE: PeerState = { kind: "starting", hasFiles: false };

/**
 * Returns the state that a waiting member reports to its peers' surveys. `step` is null if the member waits because an
 * action has failed.
 */
export function peerStateWhileWaiting({ intent, local, survey }: Facts, step: WaitStep | null): PeerState {
  if (local.kind === "etcd") return UNKNOWN_PEER_STATE;
  if (step?.obstacle === "otherCluster") return { kind: "stopped" };
  if (intent.kind === "automatic") return ownPeerState(intent, local, survey?.platformState ?? null);
  // Report an empty server. An existing cluster sends its membership (the Claim RPC) only to a server that answers
  // Status.
  const awaitsClaim =
    step?.obstacle === "listening" ||
    step?.obstacle === "called" ||
    (step?.obstacle === "searching" && intent.rejoinsIfListed);
  return awaitsClaim ? { kind: "empty" } : UNKNOWN_PEER_STATE;
}
