/** Publishes a server's name and client URLs (api/members.ts), and notices when the server has been removed. */
import { MIN_SERVING_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";
import { nullIfRaftKvError } from "../base/errors.ts";
import { waitForNextPoll, pause, type Clock } from "../base/clock.ts";
import type { Node } from "../engine/node/node.ts";
import type { Logger } from "../base/observability/logger.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import type { Authenticator } from "../auth/identity.ts";
import { callMemberOnce, probeAll } from "../net/probe.ts";
import type { Members } from "../api/members.ts";
import type { MemberAddressBook } from "../net/member-addresses.ts";
import type { ClientRefusals } from "./access/client-refusals.ts";
import { otherMembersOf } from "./peer-watch.ts";

const PUBLISH_ATTRIBUTES_RETRY_MS = 50;
const REMOVAL_FROM_CLUSTER_POLL_MS = 500;
const PEER_RPC_TIMEOUT_MS = 1000;
const NOT_A_MEMBER_MESSAGE = "this server is no longer a member of its cluster";

export interface OwnMembershipDependencies {
  readonly clock: Clock;
  readonly node: Node;
  readonly members: Members;
  readonly addresses: MemberAddressBook;
  readonly authenticator: Authenticator;
  readonly log: Logger;
  readonly clusterId: string;
}

/**
 * Publishes this server's name and client URLs, and calls `onReady` once the server has caught up and the member list
 * shows them. Returns early if `stop` is aborted.
 */
export async function publishMemberAttributes(
  membership: OwnMembershipDependencies,
  stop: AbortSignal,
  onReady: () => void,
): Promise<void> {
  while (!stop.aborted && !(await publishOwnNameAndUrlsIfNeeded(membership)))
    await pause(membership.clock, PUBLISH_ATTRIBUTES_RETRY_MS);
  if (stop.aborted) return;
  onReady();
  // Programs that start etcd wait for these exact log messages.
  membership.log.info("ready to serve client requests");
  membership.log.info("grpc service status changed", { service: "", status: "SERVING" });
}

/**
 * Logs etcd's "established TCP streaming connection" message for the first peers that respond.
 *
 * The entry script of Bitnami's etcd image takes this message as proof that the member has not been removed. So the
 * message is logged only once the member has a leader, which a removed member never has.
 */
export async function logFirstPeerConnections(
  membership: OwnMembershipDependencies,
  stop: AbortSignal,
): Promise<void> {
  const { node, members, clock, clusterId, log } = membership;
  for (; !stop.aborted; await pause(clock, REMOVAL_FROM_CLUSTER_POLL_MS)) {
    const { id, leaderId } = node.status();
    if (leaderId === null) continue;
    const statuses = await probeAll(membership, otherMembersOf(node), clusterId, PEER_RPC_TIMEOUT_MS);
    const peers = statuses.flatMap((status) =>
      status && findMemberById(status.members, id) ? [status.id] : [],
    );
    for (const peer of peers) {
      log.info("established TCP streaming connection with remote peer", {
        "remote-peer-id": members.toEtcdMemberId(peer).toString(16),
      });
    }
    if (peers.length > 0) return;
  }
}

/** Resolves when this server has caught up with a leader, or `stop` is aborted. */
export async function waitUntilCaughtUp(
  { node, clock }: OwnMembershipDependencies,
  stop: AbortSignal,
): Promise<void> {
  while (!stop.aborted && (await node.awaitLinearizableRead()).kind !== "ready")
    await pause(clock, PUBLISH_ATTRIBUTES_RETRY_MS);
}

/** Publishes this member's name and URLs if necessary. Resolves to true if the cluster already had them. */
async function publishOwnNameAndUrlsIfNeeded({
  node,
  members,
  addresses,
  clusterId,
  authenticator,
}: OwnMembershipDependencies): Promise<boolean> {
  if (node.status().leaderId === null || (await node.awaitLinearizableRead()).kind !== "ready") return false;
  // Below this version, the member refuses clients, and must not report that it is ready.
  if (node.clusterVersion < MIN_SERVING_CLUSTER_VERSION) return false;
  const { id, leaderId, configuration } = node.status();
  const self = findMemberById(configuration, id);
  const leader = leaderId === null ? null : findMemberById(configuration, leaderId);
  if (self === null || leader === null) return false;
  const description = members.attributesToPublish(self);
  if (description === null) return true;
  // A leader stores its own attributes (name and URLs) directly, instead of calling itself. In a one-member cluster,
  // its advertised peer URL may be unreachable.
  if (leader === self) {
    await members.recordAttributesOrPromoteLearner(id, description);
    return false;
  }
  const request = { clusterId, id, ...description };
  await callMemberOnce(
    authenticator.privilegedDialer,
    addresses.addressToDial(leader),
    "Publish",
    request,
    PEER_RPC_TIMEOUT_MS,
  ).catch(nullIfRaftKvError);
  return false;
}

/** Resolves when this server has been removed from its cluster, or `stop` is aborted. */
export async function waitUntilRemoved(
  membership: OwnMembershipDependencies,
  stop: AbortSignal,
): Promise<void> {
  while (!stop.aborted && !(await peersReportThisMemberRemoved(membership)))
    await waitForNextPoll(membership.clock, REMOVAL_FROM_CLUSTER_POLL_MS);
  if (stop.aborted) return;
  // The message asks the operator to empty the whole data directory. With etcd, deleting the `member` subdirectory is
  // enough, but data directories from release 0.1 lack that subdirectory (placeholder-db.ts).
  membership.log.warn(
    "this member has been removed from the cluster. To add it again, empty its whole data directory",
    // Bitnami's entry script waits for this exact etcd message.
    { error: "the member has been permanently removed from the cluster" },
  );
}

/**
 * Sends the clients of a removed member away, because their calls would wait for a leader that never comes. The process
 * keeps running, so that it can be added again. It serves clients as soon as it has a leader.
 */
export async function refuseClientsWhileRemoved(
  membership: OwnMembershipDependencies,
  refusals: ClientRefusals,
  disconnectClients: (why: string) => void,
  stop: AbortSignal,
): Promise<void> {
  const { node, clock, log } = membership;
  let admitClients: (() => void) | null = null;
  node.addObserver({
    afterTurn() {
      if (admitClients === null || node.status().leaderId === null) return;
      admitClients();
      admitClients = null;
    },
  });
  for (; !stop.aborted; await waitForNextPoll(clock, REMOVAL_FROM_CLUSTER_POLL_MS)) {
    if (admitClients !== null || !(await peersReportThisMemberRemoved(membership))) continue;
    if (stop.aborted || node.status().leaderId !== null) continue;
    log.warn(`${NOT_A_MEMBER_MESSAGE}, and refuses clients. Stop it, or add it with "raftkv member add"`);
    admitClients = refusals.refuseUntilLifted(NOT_A_MEMBER_MESSAGE);
    disconnectClients(NOT_A_MEMBER_MESSAGE);
  }
}

/**
 * Resolves to whether this server was removed from its cluster. A server without a leader asks its peers, because its
 * own log cannot tell: the entry that removes a server is not sent to that server.
 */
async function peersReportThisMemberRemoved({
  node,
  addresses,
  clusterId,
  authenticator,
}: OwnMembershipDependencies): Promise<boolean> {
  const { id, leaderId, configuration } = node.status();
  if (leaderId !== null) return false;
  const statuses = await probeAll(
    { authenticator, addresses },
    configuration,
    clusterId,
    PEER_RPC_TIMEOUT_MS,
  );
  return statuses.some((status) => {
    if (status === null) return false;
    const { role, term, members, configurationIndex, commitIndex } = status;
    // Ignore a leader whose term is older than this server's, because it may not know that this server was ever added.
    const isFinal =
      role === "leader" && term >= node.status().currentTerm && configurationIndex <= commitIndex;
    return isFinal && findMemberById(members, id) === null;
  });
}
