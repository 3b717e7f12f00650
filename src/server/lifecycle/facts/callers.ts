/**
 * Tracks the calls that this process receives from existing clusters (rule P19).
 *
 * A member cannot find its cluster if all the peers in its flags have since left. But the cluster's leader still calls
 * the member's address. If the server at that address is empty or belongs to another cluster, the leader sends it the
 * Claim RPC. A Claim carries the cluster's member list, and means "your address belongs to one of my members".
 */
import type { ClaimArgs } from "../../../../proto/raft.ts";
import type { Handlers } from "../../../api/rpc-server.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { throttledConnectionLogger } from "../../../base/observability/connection-log.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { isLoopback } from "../../../base/loopback.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import type { MemberAddressBook } from "../../../net/member-addresses.ts";
import type { Clock } from "../../../base/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import { findMemberById } from "../../../engine/raft/configuration.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import type { Resolver } from "../../../net/dialing/resolver.ts";
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import type { ByteStream } from "../../../net/grpc/tcp-socket.ts";
import type { Recipient } from "../../../net/wire/wire.ts";
import type { IncidentTracker } from "../../recording/incidents.ts";
import type { StartupIntent } from "../model/intent.ts";

/**
 * A Raft message from an unknown cluster blocks a bootstrap for this long. That gives the cluster time to claim this
 * server as its member, with the Claim RPC. A leader sends a Claim every five seconds.
 */
export const MAX_WAIT_FOR_CLAIM_RPC_MS = 12_000;

export class CallingClusterTracker {
  /**
   * Counts accepted Claim RPCs and Raft messages, so that a bootstrap in progress can notice that a cluster has called.
   * Raft messages from the cluster that sent the latest Claim are not counted, because they reveal nothing new.
   */
  recordedCallCount = 0;
  /** Whether another machine has connected to the peer port. */
  wasDialedFromAnotherMachine = false;
  /** Called for each Raft message from a cluster whose Claim has yet to arrive. */
  onUnexplainedRaftMessage: () => void = () => {};
  readonly #clock: Clock;
  readonly #resolver: Resolver;
  #lastRaftMessageArrival: { readonly clusterId: string; readonly atMs: number } | null = null;
  #pendingClaimRequest: ClaimArgs | null = null;
  #clusterIdOfLastClaimRequest: string | null = null;

  constructor(clock: Clock, resolver: Resolver) {
    this.#clock = clock;
    this.#resolver = resolver;
  }

  /** The id of the last cluster that has sent a Raft message here; null if none has. */
  get clusterIdOfLastRaftMessage(): string | null {
    return this.#lastRaftMessageArrival?.clusterId ?? null;
  }

  /**
   * Returns the id of a cluster that has sent Raft messages here but no member list (Claim RPC) yet, or null. This
   * server may belong to that cluster, so it must not bootstrap a new one.
   *
   * Stale DNS may have misdirected the messages, so the block normally ends MAX_WAIT_FOR_CLAIM_RPC_MS after the last
   * message. It has no time limit if this server is about to restore a backup as a one-member cluster. A restored
   * cluster does not stop when a Claim arrives later, so it would keep running beside the real cluster.
   */
  idOfClusterThatBlocksBootstrap(intent: StartupIntent): string | null {
    const call = this.#lastRaftMessageArrival;
    if (call === null || call.clusterId === this.#clusterIdOfLastClaimRequest) return null;
    const creation = intent.kind === "manual" ? intent.howToCreateFiles : null;
    const restoresAlone =
      creation?.kind === "bootstrap" && creation.members.length === 1 && creation.origin?.backupPath;
    return restoresAlone || this.#clock.nowMs() < call.atMs + MAX_WAIT_FOR_CLAIM_RPC_MS
      ? call.clusterId
      : null;
  }

  recordConnection(socket: Pick<ByteStream, "remoteAddress" | "localAddress">): void {
    if (this.wasDialedFromAnotherMachine) return;
    const { remoteAddress = "", localAddress } = socket;
    this.wasDialedFromAnotherMachine =
      remoteAddress !== "" && remoteAddress !== localAddress && !isLoopback(remoteAddress);
  }

  /** Records a Raft message that is meant for a member of another cluster. */
  recordRaftMessage(clusterId: string): void {
    if (clusterId === "" || clusterId === this.#clusterIdOfLastClaimRequest) return;
    this.#lastRaftMessageArrival = { clusterId, atMs: this.#clock.nowMs() };
    this.recordedCallCount += 1;
    this.onUnexplainedRaftMessage();
  }

  /** Returns and clears the last Claim request, in which a cluster says that it lists this address as a member. */
  takeClaimRequest(): ClaimArgs | null {
    const claim = this.#pendingClaimRequest;
    this.#pendingClaimRequest = null;
    return claim;
  }

  /**
   * Records that a cluster lists this server as a member. Returns false if `claim` is meant for a host name that is not
   * among `ownAddresses`, as when stale DNS points to a reused IP address.
   */
  acceptClaimRequest(claim: ClaimArgs, ownAddresses: readonly string[]): boolean {
    const claimed = findMemberById(claim.members, claim.id);
    if (claimed === null || claim.members.length < 2)
      throw invalidArgumentError("a claim lists the claimed member and its sender");
    this.#clusterIdOfLastClaimRequest = claim.clusterId;
    const { host } = splitAddress(claimed.address);
    const isOwn =
      ownAddresses.length === 0 || ownAddresses.some((address) => splitAddress(address).host === host);
    if (!isOwn && !this.#resolver.needsNoLookup(host)) return false;
    this.#pendingClaimRequest = claim;
    this.recordedCallCount += 1;
    return true;
  }

  /** Returns the RPC handlers of a member that is not serving yet. They only record which cluster has contacted it. */
  rpcHandlersWhileNotServing(
    ownAddresses: readonly string[],
  ): Pick<Handlers<"KeyValueStore">, "AppendEntries" | "RequestVote" | "Claim"> {
    const called = async ({ clusterId }: Recipient): Promise<never> => {
      this.recordRaftMessage(clusterId);
      throw new RaftKvError("unavailable", "the server is being created");
    };
    const Claim = async (claim: ClaimArgs): Promise<Record<string, never>> => {
      this.acceptClaimRequest(claim, ownAddresses);
      return {};
    };
    return { AppendEntries: called, RequestVote: called, Claim };
  }
}

interface ClaimRpcHandlerDependencies {
  readonly addresses: MemberAddressBook;
  readonly callingClusterTracker: CallingClusterTracker;
  readonly log: Logger;
  readonly incidents: Pick<IncidentTracker, "recordAddressConflict">;
}

/**
 * Returns a running member's handler for the Claim RPC, by which a cluster says that it lists this address as a member.
 * `sender` is the caller's address.
 */
export function createClaimRpcHandler(
  { addresses, callingClusterTracker, log, incidents }: ClaimRpcHandlerDependencies,
  identity: ServerIdentity,
  node: Pick<Node, "status">,
): (claim: ClaimArgs, sender: string) => Promise<void> {
  const report = throttledConnectionLogger(
    log,
    "another cluster lists a member at this address: check the data directory and its mount, and DNS",
  );
  return async (claim, sender) => {
    const { clusterId, id, members } = claim;
    if (clusterId === identity.clusterId && members.length === 0)
      log.error("a duplicate of this member was running at another address, and stops", { sender });
    if (clusterId === identity.clusterId || identity.formerClusters?.includes(clusterId) === true) return;
    report(sender, `server ${id} of cluster ${clusterId}`);
    const self = findMemberById(node.status().configuration, identity.serverId);
    if (
      callingClusterTracker.acceptClaimRequest(
        claim,
        self === null ? [] : [addresses.advertisedAddress(self)],
      )
    )
      incidents.recordAddressConflict(claim);
  };
}
